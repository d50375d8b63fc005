// A React app that gives <kindred-link> its own client, after the first render.

import '@kindred/sdk/element';
import { LinkClient } from '@kindred/sdk/link';
import { createElement, StrictMode, useEffect, useState } from 'react';
import { createRoot } from 'react-dom/client';

const opening = LinkClient.open({ url: location.origin });

function App() {
  const [client, setClient] = useState<LinkClient>();
  const [account, setAccount] = useState<string>();
  useEffect(() => void opening.then(setClient), []);
  if (account) return `Welcome, ${account}`;
  return createElement('kindred-link', {
    client,
    'onkindred-linked': (event: HTMLElementEventMap['kindred-linked']) => setAccount(event.detail.account),
  });
}

createRoot(document.querySelector('#app') as Element).render(createElement(StrictMode, {}, createElement(App)));
