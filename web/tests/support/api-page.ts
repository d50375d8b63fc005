// A page that calls an app's backend on another origin, and shows the answers.

import { Kindred } from '@kindred/sdk';
import { openWebSocket } from '../../../sdk/src/websocket';

async function callApi({ gateway, api, account }: Record<string, string>): Promise<unknown[]> {
  const kindred = await Kindred.open({ url: gateway });
  await kindred.register({ account });
  const me = await (await kindred.fetch(`${api}/me`)).text();
  const socket = await openWebSocket(kindred, `${api}/live?room=1`);
  const closed = new Promise((resolve) => (socket.onclose = ({ code }) => resolve(code)));
  socket.send('hello');
  const echo = await new Promise((resolve) => (socket.onmessage = ({ data }) => resolve(data)));
  // The sign-out may overtake the response.
  await kindred.fetch(`${api}/leave`).catch(() => {});
  return [me, echo, await closed];
}

const answers = await callApi(Object.fromEntries(new URLSearchParams(location.search))).catch(String);
document.body.appendChild(document.createElement('output')).textContent = String(answers);
