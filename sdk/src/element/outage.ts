// Tells a user who is about to link of a known outage.
import { sleep, waitFor } from '../concurrency/abort.js';
import type { KindredError } from '../errors.js';
import type { Incident, ServiceStatus } from '../status/types.js';
import { type Child, h, untrusted } from './dom.js';
import type { Client } from './flow.js';
import type { TextKey, Translator } from './texts.js';

/** Jitter adds up to as much again. */
const POLL_MS = 30_000;

/** Reports the status while the page is visible. While the service does not answer, its last word stands. */
export async function pollStatus(client: Client, report: (status: ServiceStatus) => void, signal: AbortSignal) {
  while (client.status) {
    if (document.hidden) await nextVisibilityChange(signal);
    try {
      const status = await client.status({ signal });
      if (!signal.aborted && status.condition !== 'unreachable') report(status);
    } catch (error) {
      // For example, the gateway's allow list omits the method.
      if (!(error as KindredError).retryable) return;
    }
    await sleep(POLL_MS * (1 + Math.random()), signal);
  }
}

function nextVisibilityChange(signal: AbortSignal): Promise<Event> {
  return waitFor(signal, (resolve) => {
    document.addEventListener('visibilitychange', resolve);
    return () => document.removeEventListener('visibilitychange', resolve);
  });
}

/** The live region exists before its text does. */
export function outageView(status: ServiceStatus | undefined, t: Translator): Element {
  const title = status && titleOf(status);
  if (!title) return h('div', { role: 'status', class: 'unseen' });
  return h(
    'div',
    { role: 'status', part: 'outage' },
    h('strong', {}, t.text(title)),
    ...status.incidents.flatMap((incident) => incidentView(incident, t)),
    h('p', { class: 'muted' }, t.text('outageAdvice')),
  );
}

function titleOf({ condition, linking, history, incidents }: ServiceStatus): TextKey | undefined {
  const isImpaired = (part?: string) => part === 'degraded' || part === 'outage';
  if (linking === 'outage') return 'outage.linkingDown';
  if (isImpaired(linking)) return 'outage.linking';
  if (isImpaired(history)) return 'outage.history';
  return isImpaired(condition) || incidents.length > 0 ? 'outage' : undefined;
}

function incidentView({ region, message, updates: [latest] = [] }: Incident, t: Translator): Child[] {
  const text = untrusted(message);
  const first = h('p', {}, ...(region ? t.fill('outageRegion', { region: untrusted(region), message: text }) : [text]));
  if (!latest) return [first];
  const time = new Date(latest.postedAt).toLocaleString([], { weekday: 'short', hour: 'numeric', minute: '2-digit' });
  return [first, h('p', {}, ...t.fill('outageUpdate', { time, message: untrusted(latest.message) }))];
}
