// The standard labels. Versions are major ones, which keeps the number of groups small.

export type Labels = Record<string, string | undefined>;

/** Browsers also name the ones they descend from, so the order matters. The group is the version. */
const BROWSERS = {
  firefox: /(?:Firefox|FxiOS)\/(\d{1,4})/,
  edge: /Edg(?:A|iOS)?\/(\d{1,4})/,
  opera: /OP[RT]\/(\d{1,4})/,
  samsung: /SamsungBrowser\/(\d{1,4})/,
  electron: /Electron\/(\d{1,4})/,
  webview: /; wv\).*Chrome\/(\d{1,4})/,
  chrome: /(?:Chrome|CriOS)\/(\d{1,4})/,
  safari: /Version\/(\d{1,4}).*Safari/,
};

/** User agents freeze the versions of desktop systems, and may claim "Android 10; K" or iOS 18.6 or 18.7 for any. */
const SYSTEMS = {
  android: /Android(?: (?!10; K[;)])(\d{1,4}))?/,
  ios: /(?:OS (?!18_[67])(\d{1,4})[\d_]* )?like Mac/,
  macos: /Macintosh/,
  windows: /Windows/,
  chromeos: /CrOS/,
  linux: /Linux/,
};

const NODE_SYSTEMS: Labels = { darwin: 'macos', win32: 'windows' };

export function fromUserAgent(userAgent: string, touchPoints = 0): Labels {
  const find = (patterns: Record<string, RegExp>) => {
    const [name, pattern] = Object.entries(patterns).find(([, pattern]) => pattern.test(userAgent)) ?? [];
    return { name, version: pattern?.exec(userAgent)?.[1] };
  };
  const browser = find(BROWSERS);
  const os = find(SYSTEMS);
  // An iPad presents itself as a Mac.
  if (os.name === 'macos' && touchPoints > 1) os.name = 'ios';
  // There, Safari is updated only with the system, and has its version.
  if (os.name === 'ios' && browser.name === 'safari') os.version = browser.version;
  return { browser: browser.name, browser_version: browser.version, os: os.name, os_version: os.version };
}

/** Has a key for each standard label, even if its value is unknown. */
export function detectLabels(): Labels {
  const { navigator, process } = globalThis as { navigator?: Partial<Navigator>; process?: { platform?: string } };
  const labels = fromUserAgent(navigator?.userAgent ?? '', navigator?.maxTouchPoints);
  labels.os ??= NODE_SYSTEMS[process?.platform ?? ''] ?? process?.platform;
  return labels;
}
