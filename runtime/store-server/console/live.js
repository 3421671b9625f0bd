// Keeps the data of a view fresh. The console polls, because a watch would send it every write of a flood.

import { isStale } from "./api.js";

const INTERVAL_MS = 2000;
/** The time between two partial results. Drawing one after each page would take longer than the scan. */
const PROGRESS_MS = 700;

/**
 * The result of `load`, which is called periodically. After a failure, `value` keeps the last result and `error` is
 * set.
 */
class Resource {
  value;
  error;
  /** True until the first load has ended. Meanwhile `value` may be partial. */
  isLoading = true;
  /** Whether `value` was read from the member's own copy. */
  isStale = false;
  #load;
  #redraw;
  #timer;
  #attempt;

  constructor(load, redraw) {
    this.#load = load;
    this.#redraw = redraw;
    this.refresh();
  }

  stop() {
    clearTimeout(this.#timer);
    this.#attempt?.abort();
  }

  async refresh() {
    this.stop();
    const { signal } = (this.#attempt = new AbortController());
    const wasStale = isStale();
    let pageCount = 0;
    let drawnAt = performance.now();
    const progress = (partial) => {
      pageCount += 1;
      if (!this.isLoading || signal.aborted || performance.now() < drawnAt + PROGRESS_MS) return;
      drawnAt = performance.now();
      this.value = partial;
      this.#redraw();
    };
    const result = await this.#load({ signal, progress }).then(
      (value) => ({ value, error: undefined, isStale: wasStale || isStale() }),
      (error) => ({ error }),
    );
    if (signal.aborted) return;
    Object.assign(this, result, { isLoading: false });
    // A long scan is repeated less often. A denied request is not retried, because each denial adds a line to the audit
    // log.
    if (!["login", "forbidden"].includes(this.error?.kind)) this.#schedule(INTERVAL_MS * Math.max(1, pageCount));
    this.#redraw();
  }

  #schedule(delay) {
    this.#timer = setTimeout(() => (document.hidden ? this.#schedule(INTERVAL_MS) : this.refresh()), delay);
  }
}

/** The resources that belong to one URL of the console. */
export class View {
  #resources = new Map();

  constructor(redraw) {
    this.redraw = redraw;
  }

  /** The resource `name`, which starts at its first use. A scan in `load` calls `progress` after each page. */
  poll(name, load) {
    if (!this.#resources.has(name)) this.#resources.set(name, new Resource(load, this.redraw));
    return this.#resources.get(name);
  }

  drop(name) {
    this.#resources.get(name)?.stop();
    this.#resources.delete(name);
  }

  get isLoading() {
    return [...this.#resources.values()].some((resource) => resource.isLoading);
  }

  get isStale() {
    return isStale() || [...this.#resources.values()].some((resource) => resource.isStale);
  }

  refresh() {
    this.#resources.forEach((resource) => resource.refresh());
  }

  close() {
    this.#resources.forEach((_, name) => this.drop(name));
  }
}
