'use client';
import { Kindred } from '@kindred/sdk';
import { KindredLink } from '@kindred/sdk/react';
import { useEffect, useState } from 'react';

export function Login({ url }: { url: string }) {
  const [isLinked, setLinked] = useState(false);
  const [text, setText] = useState('Loading');

  useEffect(() => {
    if (!isLinked) return;
    const opening = Kindred.open({ url }); // Finds the session that the component has stored.
    opening
      .then(async (kindred) => {
        kindred.on('signed-out', () => setLinked(false));
        const response = await kindred.fetch('/api/me');
        setText(response.ok ? `Hello, ${(await response.json()).account}` : `Error ${response.status}`);
      })
      .catch((error) => setText(String(error)));
    return () => {
      setText('Loading');
      void opening.then((kindred) => kindred.close());
    };
  }, [isLinked, url]);

  return isLinked ? <p>{text}</p> : <KindredLink url={url} onLinked={() => setLinked(true)} />;
}
