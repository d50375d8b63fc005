// Checks the `primary` vectors as a port would use them: from the file alone.
import assert from 'node:assert/strict';
import { createPublicKey, verify } from 'node:crypto';
import { test } from 'node:test';
import { parseCode, parseQr } from '@kindred/sdk';
import { hex } from '#sdk/src/encoding/bytes.js';
import { parseScanInput } from '#sdk/src/encoding/scan-input.js';
import { verifyProof } from '#sdk/src/server/checks/proof.js';
import { readVectors } from '../vectors/file.js';
import { sha256 } from '../vectors/keys.js';
import { type DescribedField, primaryVectors } from '../vectors/primary.js';

const { vectors, primary } = readVectors();
const bytesOf = (text: string) => Buffer.from(text, 'hex');

/** The canonical bytes in hexadecimal, without the SDK. */
function encode(fields: DescribedField[]): string {
  const values = fields.map(({ bytes, text, integer }) => {
    return bytes ?? integer?.toString(16).padStart(16, '0') ?? Buffer.from(text ?? '').toString('hex');
  });
  return values.map((value) => (value.length / 2).toString(16).padStart(8, '0') + value).join('');
}

function assertSigned(bytes: string, signatures: Record<keyof typeof primary.keys, string>): void {
  for (const algorithm of ['Ed25519', 'P-256'] as const) {
    const key = createPublicKey({ key: primary.keys[algorithm].jwk, format: 'jwk' });
    const [hash, signature] = [algorithm === 'P-256' ? 'sha256' : null, bytesOf(signatures[algorithm])];
    assert.ok(verify(hash, bytesOf(bytes), { key, dsaEncoding: 'ieee-p1363' }, signature), algorithm);
  }
}

void test("the file has what the SDK's encoders compute; `run --write-vectors` updates it", async () => {
  assert.deepEqual(primary, await primaryVectors(vectors));
});

void test('the listed fields give the hashes and bytes, and the signatures verify', () => {
  for (const call of primary.calls) {
    assert.equal(hex(sha256(bytesOf(encode(call.arguments)))), call.argumentsHash, call.name);
    assert.equal(encode(call.proof), call.proofBytes, call.name);
    assertSigned(call.proofBytes, call.signatures);
  }
  for (const { name, approval, approvalBytes, signatures } of primary.approvals) {
    assert.equal(encode(approval), approvalBytes, name);
    assertSigned(approvalBytes, signatures);
  }
});

void test("the values agree with those that the cluster's tests check", () => {
  const call = (name: string) => primary.calls.find((it) => it.name === name);
  const [link, replacing, p256] = primary.approvals;
  const shared = {
    'phone public key': primary.keys.Ed25519.publicKey,
    'P-256 phone public key': primary.keys['P-256'].publicKey,
    'P-256 phone, uncompressed': primary.keys['P-256'].uncompressed,
    'proof bytes, Unlink, nonce': call('Unlink')?.proofBytes,
    'proof signature, Unlink, nonce': call('Unlink')?.signatures.Ed25519,
    'P-256 proof signature': call('Unlink')?.signatures['P-256'],
    'arguments SetLimit 5': call('SetLimit')?.argumentsHash,
    'arguments SignOutPrimary, keep': call('SignOutPrimary')?.argumentsHash,
    'P-256 arguments RotateDeviceKey': call('RotateDeviceKey')?.argumentsHash,
    'arguments ApproveTicket': call('ApproveTicket, Ed25519 approver')?.argumentsHash,
    'arguments ScanTicket, code': call('ScanTicket, code')?.argumentsHash,
    'approval signature': link?.signatures.Ed25519,
    'approval signature, replacing': replacing?.signatures.Ed25519,
    'P-256 approval signature': p256?.signatures['P-256'],
    'P-256 number to match': primary.numbers[1]?.number,
    'QR payload': primary.qr.valid[0]?.text,
  };
  for (const [label, value] of Object.entries(shared)) assert.equal(value, vectors[label] ?? 'no such label', label);
  for (const name of ['ApproveRecovery', 'Delete', 'ScanTicket', 'DenyTicket', 'UnlinkOthers', 'Pin', 'RenewToken']) {
    assert.equal(call(name)?.argumentsHash, vectors[`arguments ${name}`] ?? 'no such label', name);
  }
  assert.equal(call('CancelRecovery')?.argumentsHash, vectors['arguments ApproveRecovery']);
});

void test("the SDK's server accepts the DPoP proofs", async () => {
  for (const { algorithm, proof, claims, ...request } of primary.dpop) {
    const expected = { holder: primary.keys[algorithm].thumbprint, jti: claims.jti, nonce: request.nonce };
    assert.deepEqual(await verifyProof(proof, { ...request, publicUrls: [] }), expected);
  }
});

void test('the SDK reads the valid texts as listed, and refuses the invalid ones', () => {
  for (const { name, text, ...expected } of primary.qr.valid) {
    const { reference, deviceKey, nonce, ticket, region } = parseQr(text);
    const bytes = { reference: hex(reference), deviceKey: hex(deviceKey), nonce: nonce ? hex(nonce) : null };
    assert.deepEqual({ ...bytes, ticket, region }, expected, name);
  }
  for (const { name, text, letters } of primary.codes.valid) assert.equal(parseCode(text), letters, name);
  for (const { name, text } of [...primary.qr.invalid, ...primary.codes.invalid]) {
    assert.throws(() => parseScanInput(text), { reason: 'INVALID_REQUEST' }, name);
  }
});
