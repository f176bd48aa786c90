// The services that plug-ins need from their thread.
import type { Clock, Random, Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import type { Scheduler } from "#agent/base/scheduler.ts";

export interface PluginDeps {
  /** Must advance during a call, so it cannot be an event loop's cached time. */
  readonly clock: Clock;
  /** CPU time of the calling thread. Only long callbacks read it. */
  threadCpuMs(): number;
  readonly timers: Timers;
  readonly scheduler: Scheduler;
  /** Runs `task` after the event loop has polled for I/O. The runtime settles promises right after it. */
  defer(task: () => void): void;
  /** Modules derive keys from it, so it must come from the operating system. */
  readonly random: Random;
  readonly log: Log;
  /** Takes a SubjectPublicKeyInfo as DER. Returns undefined unless it is a usable RSA or EC key. */
  importPublicKey(der: Uint8Array): VerifySignature | undefined;
  readonly metrics?: PluginMetrics | undefined;
}

/** `hash` is a name such as `sha256`. The signature is PKCS #1 v1.5, or ECDSA as DER. */
type VerifySignature = (hash: string, signature: Uint8Array, data: Uint8Array) => boolean;

type Labels = Readonly<Record<string, string>>;

/** Each method registers a series, or returns the existing one. */
export interface PluginMetrics {
  counter(name: string, labels: Labels): { add(amount: number): void };
  gauge(name: string, labels: Labels): { add(amount: number): void };
  histogram(
    name: string,
    labels: Labels,
    buckets: readonly number[],
  ): { observe(value: number): void };
}
