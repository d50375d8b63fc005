import { base64Encode } from '@bufbuild/protobuf/wire';

/**
 * Turns a descriptor with one character per byte into the base64 that Protobuf-ES reads. src/gen/link uses this form,
 * because gzip finds the repeated names in it, which base64 hides.
 */
export function toBase64(descriptor: string): string {
  return base64Encode(Uint8Array.from(descriptor, (byte) => byte.charCodeAt(0)));
}
