// After a gateway's restart, all its devices return at once. One that waits there for its turn needs no second call,
// and learns of an unlink meanwhile.
import type { DescMessage, DescMethodStreaming, MessageShape } from '@bufbuild/protobuf';
import { KindredError } from '../errors.js';
import type { Call, CallObserver, Gateway } from '../rpc/gateway.js';

/** Less than the silence after which a stream is reopened. */
const WAIT_S = 25;

/** Like `Gateway.watch`, with an offer to wait. A watch that the gateway has queued opens with its first message. */
export async function* watchInTurn<I extends DescMessage, O extends DescMessage>(
  gateway: Gateway,
  call: Call<DescMethodStreaming<I, O>>,
  signal: AbortSignal,
  observer: CallObserver,
): AsyncGenerator<MessageShape<O>, void> {
  let isQueued = false;
  const offering: typeof call = {
    ...call,
    async prepare(signal) {
      const prepared = await call.prepare(signal);
      const headers = new Headers(prepared.headers);
      // CORS always allows this header.
      headers.set('accept', `application/grpc-web+proto; wait=${WAIT_S}`);
      return { ...prepared, headers };
    },
    onHeaders(headers) {
      isQueued = headers.get('content-type')?.includes('state=queued') ?? false;
      call.onHeaders?.(headers);
    },
  };
  const onOpen = () => (isQueued ? observer.onRetry?.(queued(), Date.now() + WAIT_S * 1000) : observer.onOpen?.());
  for await (const reply of gateway.watch(offering, signal, { ...observer, onOpen })) {
    if (isQueued) observer.onOpen?.();
    isQueued = false;
    yield reply;
  }
}

function queued(): KindredError {
  const advice = 'many devices are reconnecting, and this one is in line at the gateway';
  return new KindredError('OVERLOADED', advice, { retryable: true, metadata: { scope: 'gateway' } });
}
