import { base64Encode } from '@bufbuild/protobuf/wire';

/**
 * Turns a percent-encoded descriptor into the base64 that Protobuf-ES reads. src/gen/link uses this form, because gzip
 * finds the repeated names in it, which base64 hides. It is ASCII, so a bundle works whatever its page's charset is.
 */
export function toBase64(descriptor: string): string {
  return base64Encode(Uint8Array.from(unescape(descriptor), (byte) => byte.charCodeAt(0)));
}
