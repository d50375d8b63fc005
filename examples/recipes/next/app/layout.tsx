import type { ReactNode } from 'react';

export const metadata = { title: 'Kindred in Next.js' };

export default function Layout({ children }: { children: ReactNode }) {
  return (
    <html lang="en" style={{ colorScheme: 'light dark', fontFamily: 'system-ui' }}>
      <body>{children}</body>
    </html>
  );
}
