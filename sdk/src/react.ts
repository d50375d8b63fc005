/**
 * The login screen as a component for React 18 and 19, with or without server rendering. Start at {@link KindredLink}.
 *
 * @module @kindred/sdk/react
 */

'use client';

import { createElement, useCallback, useEffect, useRef, useSyncExternalStore } from 'react';
import type { CSSProperties, ReactElement, ReactNode } from 'react';
import './element/index.js';
import type { Client, KindredLinkElement, Texts } from './element/index.js';
import type { Failure, Session, State } from './types.js';

/** The props of {@link KindredLink}. Give it either `url` or `client`. */
export interface KindredLinkProps {
  /** The public gateway's URL. The component then opens and closes its own client. */
  url?: string;
  /** The app's own client, which may arrive after the first render. */
  client?: Client;
  /** Called once for each session, including a stored one and one that was linked before hydration. */
  onLinked?: (session: Session) => unknown;
  /** Called when a pairing fails. The component shows the failure itself. */
  onFailed?: (failure: Failure) => unknown;
  /** `code` starts with a typed code. */
  method?: 'qr' | 'code';
  /** Restricts a typed code to this account. */
  account?: string;
  /** Shown to the owner. Defaults to a name like "Chrome on Windows". */
  deviceName?: string;
  /** Your app's release. */
  appVersion?: string;
  /** For a shared computer: the session has a lifetime, and the component's own client uses `tabStorage()`. */
  shared?: boolean;
  /** The longest lifetime of the session. With `shared`, it defaults to an hour. */
  lifetimeMs?: number;
  /** Neither asks for the service's status nor shows a known outage. */
  hideStatus?: boolean;
  /** Replaces some or all of the English texts. */
  texts?: Texts;
  /** The element's id. */
  id?: string;
  /** The element's classes. */
  className?: string;
  /** The element's inline style. */
  style?: CSSProperties;
  /** A child with `slot="below-qr"` is shown with the QR code. */
  children?: ReactNode;
}

/**
 * Renders `<kindred-link>`, which links this browser to an account.
 *
 * @example
 * ```tsx
 * <KindredLink url="https://kindred.example" onLinked={() => router.push('/chats')} />
 * ```
 */
export function KindredLink(props: KindredLinkProps): ReactElement {
  const { client, texts, onLinked, onFailed } = props;
  const ref = useRef<KindredLinkElement>(null);
  const announced = useRef<string>(undefined);

  // React 18 gives a custom element no properties or listeners, and React 19 gives it none during hydration.
  useEffect(() => {
    if (ref.current) Object.assign(ref.current, { client, texts });
  }, [client, texts]);
  useEffect(() => {
    const announce = (session?: Session) => {
      if (!onLinked || !session || session.id === announced.current) return;
      announced.current = session.id;
      onLinked(session);
    };
    const listening = new AbortController();
    const { signal } = listening;
    ref.current?.addEventListener('kindred-linked', ({ detail }) => announce(detail), { signal });
    ref.current?.addEventListener('kindred-failed', ({ detail }) => onFailed?.(detail), { signal });
    announce(ref.current?.session);
    return () => listening.abort();
  }, [onLinked, onFailed]);

  const attributes = {
    id: props.id,
    class: props.className,
    style: props.style,
    url: client ? undefined : props.url,
    method: props.method,
    account: props.account,
    'device-name': props.deviceName,
    'app-version': props.appVersion,
    'lifetime-ms': props.lifetimeMs,
    // React 18 would write `false` as text, which turns the attribute on.
    shared: props.shared ? '' : undefined,
    'hide-status': props.hideStatus ? '' : undefined,
  };
  return createElement('kindred-link', { ref, ...attributes }, props.children);
}

/** Follows a client's state. Returns undefined without a client, on the server and during hydration. */
export function useKindredState(client: Client | undefined): State | undefined {
  const subscribe = useCallback((onChange: () => void) => client?.on('change', onChange) ?? (() => {}), [client]);
  return useSyncExternalStore(
    subscribe,
    () => client?.state,
    () => undefined,
  );
}
