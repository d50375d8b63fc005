// The parts that need Node. They have their own entry point, so that browser bundles do not import Node's modules.
export { fileStorage } from './storage/file.js';
