import { connection } from 'next/server';
import { Login } from './login';

export default async function Page() {
  await connection(); // Reads the variable at run time, not during the build.
  return <Login url={process.env.KINDRED_URL ?? 'http://localhost:7480'} />;
}
