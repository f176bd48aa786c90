// Polls a config server for the calls of one tap (agent/api/session/taps.ts), and reports which
// hosts the output does not cover.
import { randomUUID } from "node:crypto";
import type { HostCalls, TappedCalls } from "#agent/api/messages/tap-result.ts";
import type { TapRequest, TapResponse } from "#agent/api/session/taps.ts";
import { messageOf } from "#agent/base/errors.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import type { AccessRecord } from "#agent/contracts/logs/logged-call.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import type { Context } from "./contexts.ts";
import { Refusal, ServerClient } from "./server-client.ts";

/** Longer than a server waits for other servers, and shorter than the agents' lease. */
const TIMEOUT_MS = 7_000;
/** The command fails when no server has responded for this long. */
const SILENCE_MS_MAX = 60_000;
const HOSTS_NAMED_MAX = 10;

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
  /** The URLs of all servers. The first is polled, and moves to the end if it fails. */
  #urls: readonly string[];
  #rejections = 0;
  #ticket = "";
  #respondedAtMs: number;
  /** Hosts that have responded at least once. */
  readonly #seen = new Set<string>();
  #noted: readonly string[] = [];

  constructor(context: Context, request: Omit<TapRequest, "nonce">, nowMs: () => number) {
    this.#context = context;
    this.#urls = [context.server];
    this.#request = { ...request, nonce: randomUUID() };
    this.#nowMs = nowMs;
    this.#respondedAtMs = nowMs();
  }

  async start(client = new ServerClient(this.#context)): Promise<TapResponse> {
    const started = await client.v1.taps.$post({ json: this.#request });
    this.#ticket = started.ticket;
    this.#learn(started.servers);
    return started;
  }

  #learn(servers: TapResponse["servers"]): void {
    this.#urls = [...new Set([...this.#urls, ...servers.flat()])];
  }

  async next(): Promise<Round> {
    const { hosts, missing } = await this.#poll();
    const responding = hosts.filter((reply) => "calls" in reply);
    const events = responding.flatMap((reply) => this.#eventsOf(reply));
    for (const { host } of responding) this.#seen.add(host);
    const { states, isComplete } = this.#coverage(hosts, missing);
    const notes = [...states.filter((state) => !this.#noted.includes(state)), ...events];
    this.#noted = states;
    const calls = responding.flatMap(({ host, calls }) =>
      calls.map((call): AccessRecord => ({ ...call, host })),
    );
    const timeOf = (call: AccessRecord): string => `${call["start_time"]}`;
    return { calls: calls.sort((a, b) => timeOf(a).localeCompare(timeOf(b))), notes, isComplete };
  }

  async #poll(): Promise<Omit<TappedCalls, "servers">> {
    const [url = "", ...others] = this.#urls;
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
      this.#respondedAtMs = this.#nowMs();
      this.#learn(response.servers);
      return response;
    } catch (cause) {
      const isFinal = cause instanceof Refusal && FINAL.includes(cause.code);
      // Another server may not have a new token or service yet.
      if (isFinal && (url === this.#context.server || ++this.#rejections > 2)) throw cause;
      const failure = `the config server ${url} does not respond: ${messageOf(cause)}`;
      if (this.#nowMs() - this.#respondedAtMs > SILENCE_MS_MAX)
        throw new CommandFailure("no config server has answered for a minute", failure);
      this.#urls = [...others, url];
      return { hosts: [], missing: [failure] };
    }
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

  #coverage(hosts: readonly HostCalls[], failures: readonly string[]) {
    const reports = hosts.map((calls) => ({ host: calls.host, ...reportOf(calls, this.#request) }));
    const covered = reports.filter(({ isCovered }) => isCovered).length;
    const problems = [...Map.groupBy(reports, ({ problem }) => problem)].flatMap(
      ([problem, some]) =>
        problem === undefined
          ? []
          : `${formatList(some.map(({ host }) => host).sort(), HOSTS_NAMED_MAX)}: ${problem}`,
    );
    const isComplete = covered === hosts.length && (covered > 0 || failures.length === 0);
    const summary = `covering ${covered} of ${hosts.length} hosts`;
    return { states: [summary, ...problems, ...(isComplete ? [] : failures)], isComplete };
  }
}

const FINAL = ["unauthorized", "forbidden", "read_only", "unknown_name"];

function reportOf(response: HostCalls, { kind }: TapRequest) {
  if (!("calls" in response)) {
    const reason = response.error ?? "its agent has no session with a reachable server";
    return { isCovered: false, problem: `not covered: ${reason}` };
  }
  if (kind === "logs" && !response.isLogged)
    return { isCovered: true, problem: "the access log is off; `meshctl tap` needs none" };
  const unseen = "connections that stayed in an old process after an upgrade are not covered";
  return { isCovered: true, problem: response.unseenConnections > 0 ? unseen : undefined };
}
