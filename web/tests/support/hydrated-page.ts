// A server-rendered React app. In Node it prints its HTML, and in a browser it hydrates when the test says so.

import { LinkClient } from '@kindred/sdk/link';
import { KindredLink, useKindredState } from '@kindred/sdk/react';
import { createElement, StrictMode, useEffect, useState, version } from 'react';

function App() {
  const [accounts, setAccounts] = useState<string[]>([]);
  const [client, setClient] = useState<LinkClient>();
  useEffect(() => void LinkClient.open({ url: '/' }).then(setClient), []);
  const status = useKindredState(client)?.status ?? 'loading';
  return createElement(
    'div',
    {},
    createElement('p', {}, `React ${parseInt(version)} is ${status}: [${accounts.join()}]`),
    createElement(KindredLink, {
      url: '/',
      className: 'login',
      shared: false,
      texts: { linkedTitle: 'Welcome' },
      onLinked: ({ account }) => setAccounts((earlier) => [...earlier, account]),
    }),
  );
}

const app = createElement(StrictMode, {}, createElement(App));
if (import.meta.env.SSR) {
  const { default: server } = await import('react-dom/server');
  process.stdout.write(server.renderToString(app));
} else {
  const hydrate = async () => {
    const { default: client } = await import('react-dom/client');
    client.hydrateRoot(document.querySelector('#app') as Element, app);
  };
  Object.assign(window, { hydrate });
}
