import type { ErrorReason } from '../errors.js';
import type { Child } from './dom.js';

/** The English texts. A name in braces stands for a value. */
export const TEXTS = {
  opening: 'Getting a code…',
  lineTitle: 'You are in line',
  lineText: 'Many people are signing in right now. Keep this page open, and your code will appear here.',
  qrTitle: 'Scan with your phone',
  qrText: 'Open the app on your phone, and scan this code.',
  qrLabel: 'QR code',
  changesIn: 'This code changes in {time}',
  expiresIn: 'Expires in {time}',
  useQr: 'Use a QR code instead',
  useCode: 'Type a code instead',
  codeTitle: 'Type this code on your phone',
  codeHint: 'Open the app on your phone, and enter this code.',
  codeLabel: 'Code to type',
  scannedTitle: 'Approve on your phone',
  scannedText: 'The code was scanned. Check the details on your phone, then approve.',
  numberText: 'Approve only if your phone shows the same number.',
  numberLabel: 'Number to match',
  contested: 'Two accounts scanned this code. Unless your phone is asking you to approve, cancel and start again.',
  cancel: 'Cancel',
  approvedTitle: 'Approved',
  approvedText: 'Adding this browser to your account. Your other devices stay signed in.',
  linkedTitle: 'This browser is linked',
  linkedText: 'It belongs to the account {account}.',
  linkedUntil: 'The session ends on {time}.',
  sharedText: 'Close this tab before you leave the computer.',
  expiredText: 'The session has expired.',
  unlinkedTitle: 'This browser is not linked',
  newCode: 'Show a new code',
  retry: 'Try again',
  reload: 'Reload to get the latest version',
  reset: 'Start over',

  reconnecting: 'Reconnecting…',
  noReload: 'There is no need to reload.',
  retryIn: 'Trying again in {time}.',
  busy: 'The service is busy.',
  'busy.address': 'Too many requests come from your network.',
  'busy.account': 'This account has made too many attempts.',
  'busy.device': 'This device has made too many attempts.',

  outage: 'The service has a known problem',
  'outage.linking': 'Linking may fail at the moment',
  'outage.linkingDown': 'Linking is not working at the moment',
  'outage.history': 'History may be slow to load at the moment',
  outageRegion: 'Region {region}: {message}',
  outageUpdate: 'Update, {time}: {message}',
  outageAdvice: 'Stay signed in on your other devices, and never scan a code that someone sends you.',

  failedTitle: 'This browser was not linked',
  qrOffTitle: 'QR codes are turned off',
  codeOffTitle: 'Typed codes are turned off',
  methodOffText: 'The service allows only the other way of linking at the moment.',
  'title.TICKET_EXPIRED': 'The code has expired',
  'advice.TICKET_EXPIRED': 'Get a new one when your phone is ready.',
  'title.TICKET_DENIED': 'Your phone denied the link',
  'advice.TICKET_DENIED': 'If that was a mistake, use a new code.',
  'advice.TICKET_CANCELLED': 'The link was cancelled.',
  'advice.TICKET_LOCKED': 'A wrong code was typed too often. Use a new one.',
  'advice.COMPANION_LIMIT_REACHED':
    'The account has too many devices. On your phone, unlink one that you no longer use. Then use a new code.',
  'title.CLIENT_OUTDATED': 'Update this app',
  'advice.CLIENT_OUTDATED': 'Linking needs version {version} or later. Linked devices stay signed in.',
  'title.SESSION_LOST': 'Link this browser again',
  'advice.SESSION_LOST': 'The service no longer knows this browser. That can happen after a backup was restored.',
  'title.CLUSTER_MISMATCH': 'This browser was set up for another service',
  'advice.CLUSTER_MISMATCH': 'Start over only if that service no longer exists. It erases this browser’s key.',

  diagnosisTitle: 'Is it me or the server?',
  checking: 'Checking…',
  'cause.LOCAL_CLOCK': 'It is this device’s clock',
  'cause.LOCAL_NETWORK': 'It is this device’s network',
  'cause.LOCAL_STATE': 'It is this device, or its code',
  'cause.APP_VERSION': 'It is this version of the app',
  'cause.APP_VERSION.approver': 'It is this version of the phone app',
  'cause.PLATFORM': 'It affects everyone on this platform',
  'cause.PLATFORM.approver': 'It affects everyone with this kind of phone',
  'cause.REGION': 'It is the service, in this region',
  'cause.ROLLOUT': 'It is a change in the service’s rules',
  'cause.ACCOUNT': 'It is this account',
  'cause.SERVER': 'It is the service, not you',
  'cause.UNKNOWN': 'No cause was found',
  'step.KEEP_SESSION': 'Stay signed in on your devices.',
  'step.RENEW': 'Reload this page to renew the session.',
  'step.UPDATE': 'Update the app.',
  'step.UPDATE.approver': 'Update the app on your phone.',
  'step.WAIT': 'Try again later.',
  'step.SWITCH_NETWORK': 'Try another network.',
  'step.RELINK': 'Link again with a new code.',
  safeSteps: 'These are safe to try, in this order:',
  'safeStep.REFRESH': 'Refresh this page.',
  'safeStep.OTHER_BROWSER': 'Try another browser.',
  'safeStep.PRIVATE_WINDOW': 'Try a private window.',
  'safeStep.CHECK_CLOCK': 'Check this device’s date and time.',
  'safeStep.OTHER_NETWORK': 'Try another network.',
  figures: 'Figures',
  evidence: '{group}: {failures} of {attempts} attempts failed.',
  evidenceElsewhere: 'Elsewhere, {failures} of {attempts} failed.',
  'group.all': 'All',
  'group.region': 'Region',
  'group.home_region': 'Account region',
  'group.platform': 'Platform',
  'group.app_version': 'App version',
  'group.approver_platform': 'Phone platform',
  'group.approver_app_version': 'Phone app',
  'group.policy_version': 'Policy',
  'group.os': 'System',
  'group.os_version': 'System version',
  'group.browser': 'Browser',
  'group.browser_version': 'Browser version',
  clockRight: 'This device’s clock is right.',
  clockAhead: 'This device’s clock is {seconds} s ahead.',
  clockBehind: 'This device’s clock is {seconds} s behind.',
  noFigures: 'The service sent no figures, so this device drew its own conclusion.',
  partialFigures: 'Some servers did not report.',
};

export type TextKey = keyof typeof TEXTS;

/**
 * Replacements for {@link TEXTS}, whose keys are the `TextKey`s. Any failure can also have a `title.REASON` and an
 * `advice.REASON`. Without an advice, the element shows the English one of the error. `appReason.CODE` explains a
 * sign-out for which your backend shows the reason `CODE`.
 */
export type Texts = Partial<Record<TextKey | `${'title' | 'advice'}.${ErrorReason}` | `appReason.${string}`, string>>;

export class Translator {
  readonly #texts: Record<string, string | undefined>;

  constructor(texts: Texts | undefined) {
    this.#texts = texts ?? {};
  }

  find(key: string): string | undefined {
    return this.#texts[key] ?? TEXTS[key as TextKey];
  }

  text(key: TextKey): string {
    return this.#texts[key] ?? TEXTS[key];
  }

  fill(key: TextKey, values: Record<string, Child>): Child[] {
    return fill(this.text(key), values);
  }
}

export function fill(text: string, values: Record<string, Child>): Child[] {
  return text.split(/\{(\w+)\}/).map((piece, index) => (index % 2 ? values[piece] : piece));
}
