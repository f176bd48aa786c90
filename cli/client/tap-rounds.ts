// Polls all config servers for the calls of one tap (agent/api/session/taps.ts), and reports which
// hosts the output does not cover.
import { randomUUID } from "node:crypto";
import type { HostCalls, TappedCalls } from "#agent/api/messages/tap-result.ts";
import type { TapRequest, TapResponse } from "#agent/api/session/taps.ts";
import { messageOf } from "#agent/base/errors.ts";
import type { AccessRecord } from "#agent/base/format/logged-call.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { Context } from "./contexts.ts";
import { Refusal, ServerClient } from "./server-client.ts";

/**
 * Shorter than the agents' lease, so that an unresponsive server does not end the tap on other
 * servers' agents.
 */
const TIMEOUT_MS = 5_000;
/** The command fails when no server has responded for this long. */
const SILENCE_MS_MAX = 60_000;
const HOSTS_NAMED_MAX = 10;

interface Server {
  /** Tried in rotation. */
  readonly urls: readonly string[];
  failures: number;
  /** The error of the last poll. Undefined if it succeeded, or there was none yet. */
  failure: string | undefined;
  isPolling: boolean;
}

export interface Round {
  /** Each record has a `host` field. */
  readonly calls: readonly AccessRecord[];
  /** Changes since the last round, for standard error. */
  readonly notes: readonly string[];
  /** True if every host responded. */
  readonly isComplete: boolean;
}

export class TapRounds {
  readonly #context: Context;
  readonly #request: TapRequest;
  readonly #nowMs: () => number;
  readonly #servers = new Map<string, Server>();
  #ticket = "";
  #responses: TappedCalls[] = [];
  #refusal: Refusal | undefined;
  #respondedAtMs: number;
  /** Hosts that have responded at least once. */
  readonly #seen = new Set<string>();
  #noted: readonly string[] = [];

  constructor(context: Context, request: Omit<TapRequest, "nonce">, nowMs: () => number) {
    this.#context = context;
    this.#request = { ...request, nonce: randomUUID() };
    this.#nowMs = nowMs;
    this.#respondedAtMs = nowMs();
  }

  async start(client = new ServerClient(this.#context)): Promise<TapResponse> {
    const started = await client.v1.taps.$post({ json: this.#request });
    this.#ticket = started.ticket;
    this.#learn([[this.#context.server], ...started.servers]);
    return started;
  }

  #learn(servers: TapResponse["servers"]): void {
    const known = new Set([...this.#servers.values()].flatMap(({ urls }) => urls));
    for (const urls of servers.filter((one) => !one.some((url) => known.has(url))))
      this.#servers.set(urls.join(), { urls, failures: 0, failure: undefined, isPolling: false });
  }

  /**
   * Waits only for servers that responded last time. A failed server is retried in the background,
   * and its response counts in a later round.
   */
  async next(): Promise<Round> {
    const idle = [...this.#servers.values()].filter(({ isPolling }) => !isPolling);
    const polls = idle.map((server) => ({ isAwaited: !server.failure, done: this.#poll(server) }));
    await Promise.all(polls.filter((one) => one.isAwaited).map((one) => one.done));
    if (this.#refusal !== undefined) throw this.#refusal;
    const hosts = this.#responses.splice(0).flatMap((response) => response.hosts);
    if (this.#nowMs() - this.#respondedAtMs > SILENCE_MS_MAX)
      throw new CommandFailure(
        "no config server has answered for a minute",
        this.#failures().join("\n"),
      );
    const responding = hosts.filter((one) => "calls" in one);
    const events = responding.flatMap((one) => this.#eventsOf(one));
    for (const { host } of responding) this.#seen.add(host);
    const { states, isComplete } = this.#coverage(hosts);
    const notes = [...states.filter((state) => !this.#noted.includes(state)), ...events];
    this.#noted = states;
    const calls = responding.flatMap(({ host, calls }) =>
      calls.map((call): AccessRecord => ({ ...call, host })),
    );
    const timeOf = (call: AccessRecord): string => `${call["start_time"]}`;
    return { calls: calls.sort((a, b) => timeOf(a).localeCompare(timeOf(b))), notes, isComplete };
  }

  /** Never rejects. */
  async #poll(server: Server): Promise<void> {
    const url = server.urls[server.failures % server.urls.length] ?? "";
    server.isPolling = true;
    try {
      const client = new ServerClient({ ...this.#context, server: url }, undefined, TIMEOUT_MS);
      const response = await client.v1.taps.calls
        .$post({ json: { ticket: this.#ticket } })
        .catch(async (cause: unknown) => {
          if (!(cause instanceof Refusal) || cause.code !== "tap_expired") throw cause;
          return client.v1.taps.calls.$post({
            json: { ticket: (await this.start(client)).ticket },
          });
        });
      this.#responses.push(response);
      this.#respondedAtMs = this.#nowMs();
      this.#learn(response.servers);
      server.failure = undefined;
    } catch (cause) {
      // Another server may not have a new token or service yet, so its first rejections are not
      // final.
      const isFinal = url === this.#context.server || server.failures > 2;
      if (isFinal && cause instanceof Refusal && FINAL.includes(cause.code)) this.#refusal = cause;
      server.failure = messageOf(cause);
      server.failures++;
    }
    server.isPolling = false;
  }

  #failures(): string[] {
    return [...this.#servers.values()].flatMap(({ urls, failure }) =>
      failure === undefined ? [] : `the config server ${urls[0]} does not answer: ${failure}`,
    );
  }

  #eventsOf({ host, isNew, skipped }: Extract<HostCalls, { calls: unknown }>): string[] {
    const hasGap = isNew && this.#seen.has(host);
    return [
      ...(hasGap
        ? [`${host}: calls are missing, because its agent restarted or was out of reach`]
        : []),
      ...(skipped > 0
        ? [`${host}: skipped ${skipped} calls; narrow the filters, or raise --rate`]
        : []),
    ];
  }

  #coverage(hosts: readonly HostCalls[]): { states: string[]; isComplete: boolean } {
    const byHost = Map.groupBy(hosts, ({ host }) => host);
    const reports = [...byHost].map(([host, results]) => ({
      host,
      ...reportOf(results, this.#request),
    }));
    const covered = reports.filter(({ isCovered }) => isCovered).length;
    const problems = [...Map.groupBy(reports, ({ problem }) => problem)].flatMap(
      ([problem, some]) =>
        problem === undefined ? [] : `${named(some.map(({ host }) => host))}: ${problem}`,
    );
    const failures = this.#failures();
    const isComplete = covered === byHost.size && (covered > 0 || failures.length === 0);
    const summary = `covering ${covered} of ${byHost.size} hosts`;
    return { states: [summary, ...problems, ...(isComplete ? [] : failures)], isComplete };
  }
}

const FINAL = ["unauthorized", "forbidden", "read_only", "unknown_name"];

/** `results` holds all servers' results for one host. */
function reportOf(results: readonly HostCalls[], { kind }: TapRequest) {
  const response = results.find((one) => "calls" in one);
  if (response === undefined) {
    const [error] = results.flatMap((one) => ("error" in one && one.error) || []);
    const reason = error ?? "its agent has no session with a reachable server";
    return { isCovered: false, problem: `not covered: ${reason}` };
  }
  if (kind === "logs" && !response.isLogged)
    return { isCovered: true, problem: "the access log is off; `meshctl tap` needs none" };
  const unseen = "connections that stayed in an old process after an upgrade are not covered";
  return { isCovered: true, problem: response.unseenConnections > 0 ? unseen : undefined };
}

function named(hosts: readonly string[]): string {
  const more = hosts.length - HOSTS_NAMED_MAX;
  return (
    hosts.toSorted().slice(0, HOSTS_NAMED_MAX).join(", ") + (more > 0 ? ` and ${more} more` : "")
  );
}
