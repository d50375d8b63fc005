// Stands in for the camera when the companion page and the phone page are open in the same browser.

import { useEffect, useState } from 'preact/hooks';

const CHANNEL = 'kindred-demo/qr';

type Message = { kind: 'query' } | { kind: 'shown'; qr: string } | { kind: 'hidden' };

/** Lets the phone page see `qr` while the calling component shows it. */
export function useShareQr(qr: string): void {
  useEffect(() => {
    const channel = new BroadcastChannel(CHANNEL);
    const show = () => channel.postMessage({ kind: 'shown', qr } satisfies Message);
    const hide = () => channel.postMessage({ kind: 'hidden' } satisfies Message);
    channel.onmessage = ({ data }: MessageEvent<Message>) => data.kind === 'query' && show();
    addEventListener('pagehide', hide);
    show();
    return () => {
      removeEventListener('pagehide', hide);
      hide();
      channel.close();
    };
  }, [qr]);
}

/** The QR code that another tab is showing. */
export function useSharedQr(): string | undefined {
  const [qr, setQr] = useState<string>();
  useEffect(() => {
    const channel = new BroadcastChannel(CHANNEL);
    const query = () => channel.postMessage({ kind: 'query' } satisfies Message);
    channel.onmessage = ({ data }: MessageEvent<Message>) => {
      if (data.kind === 'shown') setQr(data.qr);
      if (data.kind === 'hidden') {
        setQr(undefined);
        // Yet another tab may still show it.
        query();
      }
    };
    query();
    return () => channel.close();
  }, []);
  return qr;
}
