import { create } from '@bufbuild/protobuf';
import { Code, ConnectError } from '@connectrpc/connect';
import { setTrailerStatus } from '@connectrpc/connect/protocol-grpc-web';
import { ErrorInfoSchema } from '../../src/gen/google/rpc/error_details_pb.js';

/** The response headers of a gateway that has no credit, without their retry delay. */
export function inLineHeaders(): Record<string, string> {
  const metadata = { scope: 'node', waiting: 'true' };
  const value = create(ErrorInfoSchema, { domain: 'kindred', reason: 'OVERLOADED', metadata });
  const error = new ConnectError('in line', Code.ResourceExhausted, undefined, [{ desc: ErrorInfoSchema, value }]);
  return Object.fromEntries(setTrailerStatus(new Headers({ 'content-type': 'application/grpc-web+proto' }), error));
}
