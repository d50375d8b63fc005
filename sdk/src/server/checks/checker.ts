// Checks a request in the Rust client's order: the proof, its nonce, the token with the proven key, and first use.
import { issueNonce, verifyNonce } from './nonces.js';
import { verifyProof } from './proof.js';
import { proofId, ReplayCache } from './replay.js';
import { type HttpRefusal, toResponse } from './response.js';
import type { SessionState } from './state.js';
import { badProof, isRefusal, noToken, type Outcome, type Refusal, type Scheme, type Session } from './verdict.js';

export interface CheckSettings {
  requireDpop: boolean;
  publicUrls: readonly string[];
  nonceKey: Uint8Array;
  /** Whether the app has chosen `nonceKey`. Otherwise the cluster's keys take precedence. */
  isNonceKeyFixed: boolean;
  proofsMax: number;
  /** Records a proof in the replay cache that processes share, and returns a refusal unless this is its first use. */
  useShared?: (id: string) => Promise<Refusal | undefined>;
}

export interface HttpRequest {
  method: string;
  url: string;
  /** The values of all headers with each name. */
  authorization: string[];
  dpop: string[];
}

/** With a session, `headers` belong in the app's response. */
export type HttpAnswer = { session: Session; headers: Record<string, string> } | HttpRefusal;

export class Checker {
  readonly #state: SessionState;
  readonly #settings: CheckSettings;
  readonly #used: ReplayCache;

  constructor(state: SessionState, settings: CheckSettings) {
    this.#state = state;
    this.#settings = settings;
    this.#used = new ReplayCache(settings.proofsMax);
  }

  async checkHttp(request: HttpRequest): Promise<HttpAnswer> {
    const { scheme: sent, token } = parseAuthorization(request.authorization) ?? {};
    const scheme = this.#settings.requireDpop ? 'DPoP' : (sent ?? 'Bearer');
    let outcome: Outcome;
    if (!token) outcome = noToken(scheme);
    else if (sent === 'DPoP') outcome = await this.#checkDpop(request, token);
    else outcome = scheme === 'DPoP' ? badProof('DPOP_REQUIRED') : this.#state.check(token);
    const answer = isRefusal(outcome) ? toResponse(outcome, scheme) : { session: outcome.session, headers: {} };
    // Every response has a new nonce, so that an active device never has to repeat a request.
    if (scheme === 'DPoP') Object.assign(answer.headers, { 'dpop-nonce': this.#newNonce() });
    return answer;
  }

  /** Checks the answer to a WebSocket's challenge. Its nonce is used once, so it needs no replay cache. */
  async checkSocket(url: string, nonce: string, token: string, dpop: string): Promise<Outcome> {
    const proof = await verifyProof(dpop, { method: 'GET', url, publicUrls: this.#settings.publicUrls, token });
    if (isRefusal(proof)) return proof;
    return proof.nonce === nonce ? this.#state.check(token, proof.holder) : badProof('DPOP_NONCE_UNKNOWN');
  }

  async #checkDpop({ method, url, dpop: [text, ...others] }: HttpRequest, token: string): Promise<Outcome> {
    if (text === undefined) return badProof('DPOP_MISSING');
    // A proxy may join repeated headers with commas.
    if (others.length > 0 || text.includes(',')) return badProof('DPOP_REPEATED');
    const proof = await verifyProof(text, { method, url, publicUrls: this.#settings.publicUrls, token });
    if (isRefusal(proof)) return proof;
    const { nonceSource } = this.#state;
    const nonce = verifyNonce(proof.nonce, this.#nonceSecrets, nonceSource.nowMs());
    if (isRefusal(nonce)) return nonce;
    const issuedMs = nonceSource.toCacheMs(nonce.issuedMs);
    const outcome = this.#state.check(token, proof.holder);
    // Anyone can make proofs, so only those with a valid token take space in the cache.
    if (isRefusal(outcome)) return outcome;
    const refusal = this.#used.use(proof, issuedMs, nonceSource.toCacheMs(nonceSource.nowMs()));
    return refusal ?? (await this.#settings.useShared?.(proofId(proof).toString('hex'))) ?? outcome;
  }

  #newNonce(): string {
    return issueNonce(this.#nonceSecrets[0]!, this.#state.nonceSource.nowMs());
  }

  get #nonceSecrets(): Uint8Array[] {
    const { nonceKey, isNonceKeyFixed } = this.#settings;
    return isNonceKeyFixed ? [nonceKey] : [...this.#state.nonceSource.secrets, nonceKey];
  }
}

/** Two headers count as none, because the app might read the unchecked one. */
function parseAuthorization([value = '', ...others]: string[]): { scheme: Scheme; token: string } | undefined {
  const [, name, token] = /^(bearer|dpop) ([\t -~]*)$/i.exec(value) ?? [];
  if (!token?.trim() || others.length > 0) return undefined;
  return { scheme: name?.toLowerCase() === 'dpop' ? 'DPoP' : 'Bearer', token: token.trim() };
}
