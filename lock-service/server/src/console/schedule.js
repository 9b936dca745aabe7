// When the page is refreshed and drawn. Every module can ask for either, without knowing the views.

let page = null;
let timer = 0;
let due = Infinity;
let lastStart = 0;

/** @param {{refresh: () => Promise<void>, draw: () => void}} actions */
export function start(actions) {
  page = actions;
  run();
}

function run() {
  due = Infinity;
  lastStart = performance.now();
  page.refresh();
}

export const redraw = () => page.draw();

/** Refreshes in a moment, but while many things happen not more often than every 2 s. */
export function soon(delay = Math.max(100, lastStart + 2000 - performance.now())) {
  if (performance.now() + delay >= due) return;
  clearTimeout(timer);
  due = performance.now() + delay;
  timer = setTimeout(run, delay);
}
