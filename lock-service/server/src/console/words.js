// Durations, dates and names, as people read them.

/** The remaining time of a lease that never expires. */
export const NEVER_MS = 2 ** 53 - 1;

export function duration(ms) {
  const units = [['day', 86400], ['h', 3600], ['min', 60], ['s', 1]];
  const seconds = Math.max(0, Math.floor(ms / 1000));
  const first = units.findIndex(([, size]) => seconds >= size);
  if (first < 0) return '0 s';
  const part = ([unit, size], rest) => {
    const count = Math.floor(rest / size);
    return `${count} ${unit}${unit === 'day' && count !== 1 ? 's' : ''}`;
  };
  const [, size] = units[first];
  const rest = seconds % size;
  const second = units[first + 1];
  return part(units[first], seconds) + (second && rest >= second[1] ? ` ${part(second, rest)}` : '');
}

/** For times that can be shorter than a second. */
export const fineDuration = (ms) => (ms < 1000 ? `${Math.round(ms)} ms` : duration(ms));

export const count = (number, one, many) => `${number.toLocaleString('en')} ${number === 1 ? one : many}`;
export const shortId = (id) => id.slice(0, 8);
export const owner = (named) => named || 'an unnamed owner';

export const DELAYS = {
  delayed: 'blocked after its holder failed',
  held_back: 'blocked, because an administrator revoked a lease',
  minimum_hold: 'kept for its minimum hold',
  restored: 'blocked, because the cluster was restored from a backup',
};

export const ago = (ms) => (ms < 1000 ? 'just now' : `${duration(ms)} ago`);

/** In the browser's time zone, as `2026-12-28 03:00:00`. */
export const date = (unixMs) => new Date(unixMs).toLocaleString('sv-SE');

export const encode = encodeURIComponent;
