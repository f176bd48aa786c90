// Before/after comparison for a step of `meshctl adopt`: records the result of each check before
// the step, and compares it afterwards.

import { hostIdentity, spiffeIdOf } from "#agent/api/schema/spiffe.ts";
import type { PendingStep, StepPort } from "#agent/api/session/adoption.ts";
import { writeServerName } from "#agent/api/session/mesh-wire.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import type { IssuedIdentity } from "#agent/control/identity/identity-files.ts";
import type { Runner } from "#agent/os/process/exec.ts";
import type { TrustRoots } from "#agent/pki/trust-bundle.ts";
import { isResponse, probePort } from "./port-probe.ts";
import type { RedirectView } from "./step-run.ts";

export interface Check {
  /** Display name, such as `port 5432 for default/app on web1`. */
  readonly name: string;
  before(): Promise<string>;
  after(before: string): Promise<string>;
}

export class Comparison {
  readonly #baseline: readonly (readonly [Check, before: string])[];
  /** One line per check: its result, or why it is skipped. */
  readonly notes: readonly string[];

  private constructor(baseline: readonly (readonly [Check, string])[], notes: readonly string[]) {
    this.#baseline = baseline;
    this.notes = notes;
  }

  /**
   * Records the baseline by running each check twice. A check with no response, or two different
   * results, is skipped.
   */
  static async record(checks: readonly Check[]): Promise<Comparison> {
    const samples = await Promise.all(
      checks.map(async (check) => {
        const [first, second] = [await check.before(), await check.before()];
        const isUsable = first === second && isResponse(first);
        const results = first === second ? first : `${first}, then ${second}`;
        const note = isUsable ? `${first}, as before` : `not verified: ${results} before the step`;
        return { check, first, isUsable, note: `${check.name}: ${note}` };
      }),
    );
    return new Comparison(
      samples.flatMap(({ check, first, isUsable }) => (isUsable ? [[check, first] as const] : [])),
      samples.map(({ note }) => note),
    );
  }

  get isEmpty(): boolean {
    return this.#baseline.length === 0;
  }

  /**
   * Returns one line per result that differs. A check runs up to three times, with `pause` in
   * between, because one failure may be transient.
   */
  async differences(pause: () => Promise<void>): Promise<readonly string[]> {
    const lines = await Promise.all(
      this.#baseline.map(async ([check, before]) => {
        for (let tries = 1; ; tries++) {
          const after = await check.after(before);
          if (after === before) return [];
          if (tries === 3) return [`${check.name}: ${before} before, ${after} after`];
          await pause();
        }
      }),
    );
    return lines.flat();
  }
}

/** Probes the app from its own host, at the first of `addresses` that responds. */
export function appCheck({ port, kind }: StepPort, addresses: readonly string[]): Check {
  let found: string | undefined;
  return {
    name: `port ${port}`,
    before: async () => {
      let result = "no response";
      for (const address of found === undefined ? addresses : [found]) {
        result = await probePort({ address, port, kind });
        if (!isResponse(result)) continue;
        found = address;
        break;
      }
      return result;
    },
    after: (before) => probePort({ address: found ?? "", port, kind, before }),
  };
}

export interface Caller {
  readonly host: string;
  readonly trust: TrustRoots;
  identities(): readonly IssuedIdentity[];
}

const noKey = (): Promise<string> =>
  Promise.resolve("no response (no certificate for that caller)");

/**
 * The step's probes that this host runs. An agent has only its own workloads' keys, so it cannot
 * probe as any other client.
 */
export function callerChecks(step: PendingStep, caller: Caller): readonly Check[] {
  const { host, trust } = caller;
  const { trustDomain } = trust;
  const { namespace, name: workload } = step.workload;
  return step.probes.flatMap(({ host: from, account, port }): readonly Check[] => {
    const declared = step.ports.find((entry) => entry.port === port);
    const [ofNamespace = "", serviceAccount = ""] = account?.split("/") ?? [];
    const identity =
      account === undefined
        ? hostIdentity(trustDomain, host)
        : spiffeIdOf({ trustDomain, namespace: ofNamespace, serviceAccount });
    const own = caller.identities().find((candidate) => candidate.identity === identity);
    if (from !== host || declared === undefined) return [];
    const { address = step.address, kind } = declared;
    if (isLoopback(address)) return []; // clients can reach it only after the step
    const name = `port ${port} for ${account ?? "the host"} on ${host}`;
    if (own === undefined) return [{ name, before: noKey, after: noKey }];
    const target = { address, port, kind };
    const mesh = {
      own,
      roots: trust.roots,
      peer: spiffeIdOf({ trustDomain, ...step.workload }),
      serverName: writeServerName({ port, service: declared.service, workload, namespace }),
    };
    return [
      {
        name,
        before: () => probePort(target),
        after: (before) => probePort({ ...target, mesh, before }),
      },
    ];
  });
}

/**
 * Checks the gateway and device that the kernel chooses. Open connections and the route to the
 * server would hide a lost route to a client.
 */
export function routeCheck(address: string, runner: Runner): Check {
  const check = async (): Promise<string> => {
    const { code, stdout } = await runner.run(["ip", "route", "get", address]);
    return (code === 0 && /(?:via \S+ )?dev \S+/.exec(stdout)?.[0]) || "no route";
  };
  return { name: `the route to ${address}`, before: check, after: check };
}

/** A new problem means that the rules do not match the step. An earlier one may stay or end. */
export function redirectCheck(redirect: Pick<RedirectView, "status">): Check {
  const problems = (): string[] => {
    const { problem = [], missing = [], conflicts = [] } = redirect.status;
    return [problem, missing, conflicts].flat();
  };
  const earlier = problems();
  const check = (): Promise<string> => {
    const added = problems().filter((problem) => !earlier.includes(problem));
    return Promise.resolve(added.join("; ") || "as planned");
  };
  return { name: "the redirect", before: check, after: check };
}
