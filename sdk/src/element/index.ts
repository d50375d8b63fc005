/**
 * A ready-made login screen. Importing this module defines `<kindred-link>` and `<kindred-diagnosis>`. It is safe to
 * import during server-side rendering. Start at {@link KindredLinkElement}.
 *
 * @module @kindred/sdk/element
 */

import type { Failure, Session } from '../types.js';
import { KindredDiagnosisElement } from './diagnosis.js';
import { KindredLinkElement } from './link-element.js';

export { browserName } from '../labels/browser-name.js';
export type { Client } from './flow.js';
export { TEXTS, type Texts } from './texts.js';
export { KindredDiagnosisElement, KindredLinkElement };

declare global {
  interface HTMLElementTagNameMap {
    'kindred-link': KindredLinkElement;
    'kindred-diagnosis': KindredDiagnosisElement;
  }
  interface GlobalEventHandlersEventMap {
    'kindred-linked': CustomEvent<Session>;
    'kindred-failed': CustomEvent<Failure>;
  }
}

/** A server has no registry, and another copy of this module may have come first. */
function define(name: string, element: CustomElementConstructor): void {
  if (typeof customElements !== 'undefined' && !customElements.get(name)) customElements.define(name, element);
}

define('kindred-link', KindredLinkElement);
define('kindred-diagnosis', KindredDiagnosisElement);
