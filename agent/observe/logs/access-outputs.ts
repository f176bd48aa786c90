// Writes the access logs that resources configure, on a data thread. Filters and formats each call
// for each output, and feeds the taps.

import type { Tap } from "#agent/api/session/taps.ts";
import { compileFormat } from "#agent/api/telemetry/access-format.ts";
import type { Clock, Timers } from "#agent/base/clock.ts";
import type { Result } from "#agent/base/result.ts";
import { taskWorkloadOf } from "#agent/contracts/hosts/task-mark.ts";
import { LogLine, type Render } from "#agent/contracts/logs/log-line.ts";
import { directionOf, type LoggedCall, ownWorkloadOf } from "#agent/contracts/logs/logged-call.ts";
import type { Evaluator } from "#agent/observe/expressions/evaluator.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import type { AccessRule, LogCollector, LogDestination } from "#agent/policy/telemetry.ts";
import type { AccessLog, CallListener } from "./access-log.ts";
import { Taps, type ThreadCalls } from "./taps.ts";

export interface AccessOutputsDeps {
  readonly accessLog: AccessLog;
  readonly clock: Clock;
  readonly timers: Timers;
  /** `line` is valid only during add(). */
  open(to: LogDestination): { add(line: LogLine): void };
}

type Write = (call: LoggedCall) => void;

/** The workload whose identity an export uses. Without a port, it is the host. */
interface Owner {
  readonly outboundPort: number | undefined;
  readonly identity: string;
}

/** See proxy/telemetry/log-records.ts. `attributes` renders a JSON object. */
export type OpenLogExport = (
  to: LogCollector,
  render: { readonly body: Render; readonly attributes: Render | undefined },
  owner: Owner,
) => Write;

interface Rule {
  readonly write: Write;
  readonly filter: ((call: LoggedCall) => boolean) | undefined;
}

/** The parts that a thread loads on demand. Each is required if a rule uses it. */
export interface LogExtensions {
  readonly openExport?: OpenLogExport | undefined;
  readonly evaluator?: Evaluator | undefined;
}

const NO_RULES: readonly Rule[] = [];

export class AccessOutputs implements CallListener {
  readonly #deps: AccessOutputsDeps;
  readonly #taps: Taps;
  readonly #line = new LogLine();
  /** Keyed by ownWorkloadOf(). */
  #rules = new Map<string, { readonly inbound: Rule[]; readonly outbound: Rule[] }>();
  #appliedConfig = "";
  #evaluator: Evaluator | undefined;

  constructor(deps: AccessOutputsDeps) {
    this.#deps = deps;
    this.#taps = new Taps(deps);
    deps.accessLog.listener = this;
  }

  get isActive(): boolean {
    return this.#rules.size > 0 || this.#taps.hasTaps;
  }

  /** Rebuilds the rules from a snapshot. The compiler has validated all formats. */
  update({ host, workloads }: Snapshot, { openExport, evaluator }: LogExtensions = {}): void {
    this.#evaluator = evaluator;
    const owners = [
      {
        name: "unknown/unknown",
        outboundPort: undefined,
        identity: host.identity,
        logs: host.telemetry?.accessLogs,
        metrics: host.telemetry?.metrics,
      },
      ...workloads.map(({ namespace, name, labels, outboundPort, identity, telemetry }) => ({
        name: `${namespace}/${taskWorkloadOf(name, labels) ?? name}`,
        outboundPort,
        identity,
        logs: telemetry?.accessLogs,
        metrics: telemetry?.metrics,
      })),
    ];
    const text = JSON.stringify(owners);
    if (text === this.#appliedConfig) return;
    this.#appliedConfig = text;
    this.#rules = new Map();
    for (const { name, logs, metrics: _, ...owner } of owners) {
      if (logs === undefined) continue;
      const compile = ({ to, format, filter }: AccessRule): Rule[] => {
        const compiled = filter === undefined ? undefined : evaluator?.filter(filter);
        if (compiled?.ok === false) return []; // only a newer server accepts this filter
        const render = (part: typeof format) =>
          checked(compileFormat({ ...format, ...part }, host.name));
        const attributes = format.labels && render({ text: undefined });
        const write =
          to.is === "otlp"
            ? openExport?.(to, { body: render({}), attributes }, owner)
            : this.#open(to, render({}));
        return [{ write: write as Write, filter: compiled?.value }];
      };
      this.#rules.set(name, {
        inbound: logs.server.flatMap(compile),
        outbound: logs.client.flatMap(compile),
      });
    }
    this.#deps.accessLog.readsLocalAddresses = text.includes("%UPSTREAM_LOCAL_");
    const readers = text.replace(/%RESP\(x-envoy-upstream-service-time\)/gi, "");
    this.#deps.accessLog.readsResponses =
      /%RESP(?:ONSE_HEADER)?\(|response(?:\W|\\[nrt])+headers/.test(readers);
  }

  #open(to: LogDestination, render: Render): Write {
    const output = this.#deps.open(to);
    return (call) => output.add(this.#line.render(render, call));
  }

  ended(call: LoggedCall, isLoggedByMode: boolean): void {
    let isLogged = isLoggedByMode;
    const rules = this.#rules.get(ownWorkloadOf(call))?.[directionOf(call)] ?? NO_RULES;
    this.#evaluator?.beginCall();
    for (const { filter, write } of rules) {
      if (filter !== undefined && !filter(call)) continue;
      isLogged = true;
      write(call);
    }
    this.#taps.ended(call, isLogged);
  }

  read(tap: Tap): ThreadCalls {
    const names = tap.workloads.length > 0 ? tap.workloads : [...this.#rules.keys()];
    const isLogged =
      this.#deps.accessLog.mode !== "off" ||
      names.some((name) => this.#rules.get(name)?.[tap.direction].length);
    return { ...this.#taps.read(tap), isLogged };
  }
}

function checked<T>(compiled: Result<T, string>): T {
  if (!compiled.ok) throw new Error(`a format was not checked: it ${compiled.error}`);
  return compiled.value;
}
