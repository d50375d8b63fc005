// What <kindred-link> shows in each state.
import type { Failure, Pairing, Session, State } from '../types.js';
import { diagnosisView } from './diagnosis.js';
import { type Child, h, untrusted } from './dom.js';
import type { Flow } from './flow.js';
import { outageView } from './outage.js';
import { qrCode } from './qr.js';
import { fill, type TextKey, type Translator } from './texts.js';

/** Two deadlines that reached this device separately differ by the network's delay. */
const SAME_TIME_MS = 2_000;

const ICONS = {
  phone: 'M7 3h10v18H7zM11 18h2',
  check: 'M5 12.5l4.5 4.5L19 7.5',
  clock: 'M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18zM12 7v5l3.5 2',
  alert: 'M12 3.5l9.5 16.5h-19zM12 10v4.5M12 17.3v.2',
};

interface Screen {
  icon?: keyof typeof ICONS;
  title: string;
  /** Screen readers announce the title, the text and the code when they change. */
  text: Child[];
  code?: Child;
  body?: Child[];
  actions?: Child[];
}

export function linkView(flow: Flow, t: Translator): Child[] {
  const { icon, title, text, code, body = [], actions = [] } = screen(flow, t);
  const { diagnosis, failure } = flow;
  // Most codes expire because nobody scanned them, so only another cause is worth showing.
  const isUnscanned =
    failure?.reason === 'TICKET_EXPIRED' && !['approve', 'link'].includes(failure.attempt?.stage ?? '');
  const isNoise =
    isUnscanned && (diagnosis === 'pending' || ['UNKNOWN', 'LOCAL_STATE'].includes(diagnosis?.cause ?? ''));
  return [
    outageView(flow.status, t),
    notice(failure || flow.isInLine ? undefined : flow.state, diagnosis, t),
    icon &&
      h(
        'svg',
        { part: 'icon', class: icon, viewBox: '0 0 24 24', 'aria-hidden': 'true' },
        h('path', { d: ICONS[icon] }),
      ),
    h(
      'div',
      { class: 'lead', 'aria-live': 'polite', 'aria-atomic': 'true' },
      h('h2', { part: 'title', tabindex: '-1' }, title),
      h('p', { part: 'text' }, ...text),
      code,
    ),
    h('div', { class: 'body' }, ...body),
    h('div', { class: 'body', part: 'actions' }, ...actions),
    diagnosis && !isNoise && diagnosisView(diagnosis, t),
  ];
}

function screen(flow: Flow, t: Translator): Screen {
  const { session, failure, pairing } = flow;
  if (session) return linked(session, flow, t);
  if (flow.isStarting) return { title: t.text('checking'), text: [], body: [placeholder('qr')] };
  if (failure) return failed(failure, flow, t);
  if (pairing && flow.isInLine) return inLine(pairing, t);
  if (pairing?.step === 'approved') {
    return { icon: 'check', title: t.text('approvedTitle'), text: [t.text('approvedText')], body: [spinner()] };
  }
  if (pairing) return pairing.step === 'scanned' ? scanned(pairing, flow, t) : offer(pairing, flow, t);
  return unlinked(flow, t);
}

function linked({ accountName: name, expiresAt }: Session, flow: Flow, t: Translator): Screen {
  // An id such as `auth0|64f1` cannot stand in for the name.
  const hasText = name || !t.text('linkedText').includes('{account}');
  const time = expiresAt && new Date(expiresAt).toLocaleString([], { dateStyle: 'medium', timeStyle: 'short' });
  return {
    icon: 'check',
    title: t.text('linkedTitle'),
    text: hasText ? t.fill('linkedText', { account: h('b', {}, untrusted(name ?? '')) }) : [],
    body: [
      !!time && h('p', { part: 'countdown' }, ...t.fill('linkedUntil', { time })),
      flow.isTabOnly && h('p', { part: 'notice' }, t.text('sharedText')),
    ],
  };
}

function unlinked(flow: Flow, t: Translator): Screen {
  const { message, expired, appReason } = flow.state?.signedOut ?? {};
  const own = expired ? t.text('expiredText') : appReason && t.find(`appReason.${appReason}`);
  return {
    icon: expired ? 'clock' : 'phone',
    title: t.text('unlinkedTitle'),
    text: [own ?? (message && english(message))],
    body: [!own && appReason && h('code', { part: 'reason' }, untrusted(appReason))],
    actions: [button('newCode', () => flow.retry(), t, 'primary')],
  };
}

function offer({ method, qr, code, refreshAt, expiresAt }: Pairing, flow: Flow, t: Translator): Screen {
  const waiting = placeholder(method, t.text('opening'));
  if (method === 'code') {
    return {
      title: t.text('codeTitle'),
      text: [t.text('codeHint')],
      code: code && h('output', { part: 'code', 'aria-label': t.text('codeLabel') }, code),
      body: [code ? countdown('expiresIn', expiresAt, t) : waiting],
      actions: [button('useQr', () => flow.useQr(), t)],
    };
  }
  // Without a connection the next code does not arrive, and a scan of the old one would fail.
  const isStale = flow.state?.connection === 'reconnecting' && Date.now() > (refreshAt ?? Infinity);
  const isLast = (expiresAt ?? Infinity) - (refreshAt ?? 0) < SAME_TIME_MS;
  const remaining = isLast ? countdown('expiresIn', expiresAt, t) : countdown('changesIn', refreshAt, t);
  return {
    title: t.text('qrTitle'),
    text: [t.text('qrText')],
    body: qr && !isStale ? [qrCode(qr, t.text('qrLabel')), remaining, h('slot', { name: 'below-qr' })] : [waiting],
    actions: [button('useCode', () => flow.useCode(), t)],
  };
}

/** It has no countdown, because the next attempt may only renew the place. */
function inLine({ method }: Pairing, t: Translator): Screen {
  return { title: t.text('lineTitle'), text: [t.text('lineText')], body: [placeholder(method, t.text('noReload'))] };
}

function scanned({ number, contested, expiresAt }: Pairing, flow: Flow, t: Translator): Screen {
  return {
    icon: 'phone',
    title: t.text('scannedTitle'),
    text: [t.text(number ? 'numberText' : 'scannedText')],
    code: number && h('output', { part: 'code', 'aria-label': t.text('numberLabel') }, number),
    body: [
      contested && h('p', { part: 'alert', role: 'alert' }, t.text('contested')),
      countdown('expiresIn', expiresAt, t),
    ],
    actions: [button('cancel', () => flow.retry(), t)],
  };
}

function failed({ reason, advice, metadata, incident }: Failure, flow: Flow, t: Translator): Screen {
  const useQr = (part?: string) => button('useQr', () => flow.useQr(), t, part);
  if (metadata.allowed_methods !== undefined) {
    const allowsQr = /\bqr\b/i.test(metadata.allowed_methods);
    const action = allowsQr ? useQr('primary') : button('useCode', () => flow.useCode(), t, 'primary');
    const title = t.text(allowsQr ? 'codeOffTitle' : 'qrOffTitle');
    return { icon: 'alert', title, text: [t.text('methodOffText')], actions: [action] };
  }
  const needsCode = /TICKET|COMPANION|SESSION_LOST/.test(reason);
  let actions: Child[] = [
    button(needsCode ? 'newCode' : 'retry', () => flow.retry(), t, 'primary'),
    flow.account !== undefined && useQr(),
  ];
  if (reason === 'CLIENT_OUTDATED') actions = [button('reload', () => location.reload(), t, 'primary')];
  // Trying again comes first, because the gateway may be the one that is wrong.
  if (reason === 'CLUSTER_MISMATCH') actions[1] = button('reset', () => flow.reset(), t);
  const isAnnounced = flow.status?.incidents.some(({ id }) => id === incident?.id);
  const [title, own] = [t.find(`title.${reason}`), t.find(`advice.${reason}`)];
  return {
    icon: reason === 'TICKET_EXPIRED' ? 'clock' : 'alert',
    title: title ?? t.text('failedTitle'),
    text: own ? fill(own, { version: untrusted(metadata.min_app_version ?? '?') }) : [english(advice)],
    body: [
      incident && !isAnnounced && h('p', { part: 'notice' }, untrusted(incident.message)),
      // The general title does not tell the app's support what happened.
      !title && h('code', { part: 'reason' }, reason),
    ],
    actions,
  };
}

/** The live region exists before its text does, and the countdown stays outside it. */
function notice(state: State | undefined, diagnosis: Flow['diagnosis'], t: Translator): Element {
  const { busy, connection, failure } = state?.status === 'pairing' ? state : ({} as Partial<State>);
  const show = (headline?: string, ...rest: Child[]) =>
    h('p', headline ? { part: 'notice' } : { class: 'unseen' }, h('strong', { role: 'status' }, headline), ...rest);
  if (busy) {
    const headline = t.find(`busy.${busy.scope}`) ?? t.text('busy');
    return show(headline, ' ', ...t.fill('retryIn', { time: timer(busy.retryAt) }));
  }
  if (connection !== 'reconnecting') return show();
  const advisesRefresh = diagnosis !== 'pending' && diagnosis?.steps?.includes('REFRESH');
  return show(t.text('reconnecting'), ' ', failure ? english(failure.advice) : !advisesRefresh && t.text('noReload'));
}

/** The key keeps a focused button from turning into another. */
function button(key: TextKey, onclick: () => void, t: Translator, part = 'secondary'): Element {
  return h('button', { part: `button ${part}`, type: 'button', 'data-key': key, onclick }, t.text(key));
}

function countdown(key: TextKey, at: number | undefined, t: Translator): Child {
  return at !== undefined && h('p', { part: 'countdown' }, ...t.fill(key, { time: timer(at) }));
}

/** Screen readers do not announce the ticks of a timer. */
function timer(at: number): Element {
  const seconds = Math.max(0, Math.ceil((at - Date.now()) / 1000));
  return h('span', { role: 'timer' }, `${Math.floor(seconds / 60)}:${`${seconds % 60}`.padStart(2, '0')}`);
}

/** Takes the place of a code, so that the page does not jump when that arrives. */
function placeholder(method: Pairing['method'], text?: string): Element {
  return h('p', { part: 'placeholder', class: method }, spinner(), text);
}

function spinner(): Element {
  return h('span', { class: 'spinner' });
}

/** An error's advice is a fragment in lower case. */
function english(advice: string): Element {
  const sentence = advice.charAt(0).toUpperCase() + advice.slice(1) + (/[.!?]$/.test(advice) ? '' : '.');
  return untrusted(sentence, { lang: 'en' });
}
