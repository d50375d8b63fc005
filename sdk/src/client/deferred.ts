// What a LinkClient loads in the background. A bundler that splits code keeps this out of a page's first load.
export { SignerKeys } from '../crypto/signer.js';
export { keepLinkExtras } from '../enrollment/link-extras.js';
export { encodeLabels, withLabels } from '../labels/headers.js';
export { diagnose } from '../status/diagnose.js';
export { status } from '../status/summary.js';
