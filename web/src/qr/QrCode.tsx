import encodeQR from 'qr';
import { useMemo } from 'preact/hooks';

/** The quiet zone that ISO/IEC 18004 requires, in modules. */
const BORDER = 4;

/** Always dark on light, because many scanners cannot read an inverted code. */
export function QrCode({ text }: { text: string }) {
  const { size, path } = useMemo(() => {
    const rows = encodeQR(text, 'raw', { border: BORDER });
    const squares = rows.flatMap((row, y) => row.map((isDark, x) => (isDark ? `M${x} ${y}h1v1h-1z` : '')));
    return { size: rows.length, path: squares.join('') };
  }, [text]);
  return (
    <svg class="qr" role="img" aria-label="QR code" viewBox={`0 0 ${size} ${size}`} shape-rendering="crispEdges">
      <rect width={size} height={size} fill="#fff" />
      <path d={path} fill="#000" />
    </svg>
  );
}
