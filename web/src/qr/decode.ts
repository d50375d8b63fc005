import decodeQR from 'qr/decode.js';

const FILE_BYTES_MAX = 32 * 1024 * 1024;
/** Larger images are scaled down to this many pixels on their longer side. */
const SIDE_MAX = 4096;
/** Smaller images are enlarged, because the decoder needs at least two pixels per module. */
const SIDE_MIN = 400;
const FILE_SEARCH = { effort: Infinity, timeLimit: 3_000 };

/** The text of the QR code in an image file. */
export async function decodeFile(file: Blob): Promise<string> {
  if (file.size > FILE_BYTES_MAX) throw new Error('That file is larger than 32 MiB. Choose a smaller image.');
  const image = await createImageBitmap(file).catch(() => {
    throw new Error('That file is not an image that this browser can read. Choose a PNG or JPEG file.');
  });
  const text = decode(image, image.width, image.height, FILE_SEARCH);
  image.close();
  if (text === undefined) throw new Error('No QR code was found in that image. Choose one that shows the whole code.');
  return text;
}

/** The text of the QR code in the camera's current frame, if there is one. */
export function decodeFrame(video: HTMLVideoElement): string | undefined {
  return video.videoWidth > 0 ? decode(video, video.videoWidth, video.videoHeight, {}) : undefined;
}

function decode(source: CanvasImageSource, width: number, height: number, search: Partial<typeof FILE_SEARCH>) {
  const side = Math.max(width, height);
  const scale = side > SIDE_MAX ? SIDE_MAX / side : Math.ceil(SIDE_MIN / side);
  const canvas = new OffscreenCanvas(Math.ceil(width * scale), Math.ceil(height * scale));
  const context = canvas.getContext('2d', { willReadFrequently: true });
  if (!context) throw new Error('This browser cannot read images. Paste the text of the QR code instead.');
  // Transparent pixels would otherwise read as black.
  context.fillStyle = '#fff';
  context.fillRect(0, 0, canvas.width, canvas.height);
  context.imageSmoothingEnabled = scale < 1;
  context.drawImage(source, 0, 0, canvas.width, canvas.height);
  try {
    return decodeQR(context.getImageData(0, 0, canvas.width, canvas.height), search);
  } catch {
    // The decoder throws when it finds no code.
    return undefined;
  }
}
