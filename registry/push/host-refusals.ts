// Remembers which hosts this server has recently refused, and why, for `meshctl status`.
import * as z from "zod";
import { BoundedMap } from "#agent/base/bounded-map.ts";
import type { Clock } from "#agent/base/clock.ts";

/** More than the list of problems shows. The latest are retained. */
export const REFUSALS_MAX = 100;
/** A refused agent tries again at least once a minute. */
const RETENTION_MS = 150_000;

export const hostRefusal = z.object({
  host: z.string().max(253),
  reason: z.string().max(1_024),
});
/** Without a `hint`, the host has to join again. */
export type HostRefusal = z.infer<typeof hostRefusal> & { readonly hint?: string | undefined };

export class HostRefusals {
  readonly #clock: Clock;
  readonly #latest = new BoundedMap<string, HostRefusal & { atMs: number }>(REFUSALS_MAX);

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** `host` must come from a certificate of this mesh, so that strangers cannot raise an alarm. */
  add(host: string, reason: string, hint?: string): void {
    this.#latest.set(host, { host, reason, hint, atMs: this.#clock.nowMs() });
  }

  forget(host: string): void {
    this.#latest.delete(host);
  }

  get recent(): HostRefusal[] {
    const fromMs = this.#clock.nowMs() - RETENTION_MS;
    return [...this.#latest].flatMap(([, { atMs, ...refusal }]) => (atMs > fromMs ? refusal : []));
  }
}
