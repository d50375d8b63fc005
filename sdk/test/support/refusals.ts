import { create } from '@bufbuild/protobuf';
import { Code, ConnectError } from '@connectrpc/connect';
import { setTrailerStatus } from '@connectrpc/connect/protocol-grpc-web';
import { ErrorInfoSchema } from '../../src/gen/google/rpc/error_details_pb.js';

/** The response headers of a gateway that has no credit, without their retry delay. */
export function inLineHeaders(): Record<string, string> {
  return refusalHeaders('OVERLOADED', 'in line', { scope: 'node', waiting: 'true' });
}

export function refusalHeaders(reason: string, advice: string, metadata = {}): Record<string, string> {
  const value = create(ErrorInfoSchema, { domain: 'kindred', reason, metadata });
  const error = new ConnectError(advice, Code.ResourceExhausted, undefined, [{ desc: ErrorInfoSchema, value }]);
  return Object.fromEntries(setTrailerStatus(new Headers({ 'content-type': 'application/grpc-web+proto' }), error));
}
