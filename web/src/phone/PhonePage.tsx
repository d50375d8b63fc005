import { useState } from 'preact/hooks';
import type { PageProps } from '../device';
import { SignedOut } from '../ui/SignedOut';
import { Home } from './Home';
import { Welcome } from './Welcome';

export function PhonePage({ kindred, state }: PageProps) {
  const [seen, setSeen] = useState<number>();
  if (state.session) return <Home kindred={kindred} state={state} session={state.session} />;
  const details = state.status === 'signed-out' ? state.signedOut : undefined;
  if (details && seen !== (details.endedAt ?? 0)) {
    return <SignedOut details={details} next="Continue" onNext={() => setSeen(details.endedAt ?? 0)} />;
  }
  return <Welcome kindred={kindred} state={state} />;
}
