// Examples for the API reference. A `declare` stands for the app's own code.
import type { ScannedRequest, State } from '@kindred/sdk';

declare function render(state: State): void;
declare function show(text: string): void;
declare function drawQrCode(payload: string): void;
declare function askOwner(question: Pick<ScannedRequest, 'device' | 'context' | 'number'>): Promise<boolean>;
declare function upload(index: number, signal: AbortSignal): Promise<void>;
declare function download(index: number, signal: AbortSignal): Promise<void>;
declare const phone: Kindred;
declare const login: { sub: string; idToken: string };
declare const scannedText: string;
declare const companionId: string;

// #region open
import { Kindred, KindredError } from '@kindred/sdk';

const kindred = await Kindred.open({
  url: 'https://kindred.example',
  device: { name: "Ann's laptop", appVersion: '2.1.0' },
});
render(kindred.state);
kindred.on('change', render);
kindred.on('signed-out', ({ message }) => show(message));
// #endregion open

// #region link
try {
  const session = await kindred.link({
    onQr: (payload) => drawQrCode(payload),
    onNumber: (number) => show(`Approve only if your phone shows ${number}`),
  });
  show(`Linked to ${session.account}`);
} catch (error) {
  if (!(error instanceof KindredError)) throw error;
  show(error.advice);
  const diagnosis = await error.diagnosis;
  if (diagnosis) show(diagnosis.message);
}
// #endregion link

// #region sign-in
await phone.signIn({
  account: login.sub,
  ownerToken: login.idToken,
  onWaiting: ({ checkCode }) => show(`Approve ${checkCode} on your old phone`),
});
// #endregion sign-in

// #region scan
const request = await phone.scan(scannedText);
const { device, context, number } = request;
if (await askOwner({ device, context, number })) await request.approve();
else await request.deny();
// #endregion scan

// #region fetch
const response = await kindred.fetch('https://api.example/chats', {
  signal: AbortSignal.timeout(10_000),
});
if (response.ok) show(await response.text());
// #endregion fetch

// #region socket
import { openWebSocket } from '@kindred/sdk/websocket';

const socket = await openWebSocket(kindred, 'wss://api.example/live');
socket.onmessage = ({ data }) => show(data);
socket.onclose = ({ code }) => show(`Closed with ${code}`);
socket.send('hello');
// #endregion socket

// #region handoff
// On the phone, after the approval:
await phone.handoff.send(companionId, {
  manifest: { chunks: 12 },
  sendChunk: (index, _status, signal) => upload(index, signal),
});

// Meanwhile, on the new companion:
const { state } = await kindred.handoff.receive({
  receiveChunk: (index, _status, signal) => download(index, signal),
  onStall: (stall) => show(stall?.advice ?? 'Loading your chats'),
});
if (state !== 'completed') show('Some of your chats are missing');
// #endregion handoff

// #region sign-out
const warning = await kindred.signOutWarning();
if (!warning || confirm(warning.message)) await kindred.signOut();
// #endregion sign-out
