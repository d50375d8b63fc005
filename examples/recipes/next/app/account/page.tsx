import { redirect } from 'next/navigation';
import { auth } from '../../auth';

export default async function Page() {
  const session = await auth();
  if (!session?.user) redirect('/api/auth/signin?callbackUrl=/account');
  return <p>Hello, {session.user.id}</p>;
}
