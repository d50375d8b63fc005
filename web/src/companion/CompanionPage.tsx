import { useEffect } from 'preact/hooks';
import type { PageProps } from '../device';
import { eraseHistory } from '../history/receive';
import { SignedOut } from '../ui/SignedOut';
import { Home } from './Home';
import { Pairing } from './Pairing';
import { useLink } from './useLink';

export function CompanionPage({ kindred, state }: PageProps) {
  const link = useLink(kindred, state);
  const isSignedOut = state.status === 'signed-out';
  useEffect(() => {
    if (isSignedOut) void eraseHistory();
  }, [isSignedOut]);

  if (state.session) return <Home key={state.session.id} kindred={kindred} state={state} session={state.session} />;
  if (isSignedOut && state.signedOut) {
    return <SignedOut details={state.signedOut} next="Link this browser again" onNext={() => link.start()} />;
  }
  return <Pairing pairing={state.pairing} link={link} />;
}
