/**
 * The parts of a device that need Node. They have their own entry point, so that browser bundles do not import Node's
 * modules.
 *
 * @module @kindred/sdk/node
 */

export { fileStorage } from './storage/file.js';
