// The interface of a step of `npm start -- --check`, with its assertion and measurement helpers.
// Steps print the times that they measure, but never fail for them: the machine may be slow or busy.

import type { Demo } from "#cli/demo/lab/demo.ts";
import { outboundTarget } from "#cli/demo/lab/rootless.ts";
import { type DemoHost, namespaceOf, type ROUTER } from "#cli/demo/parts/layout.ts";
import type { Capture } from "#test/demo/capture.ts";
import { helperCommand } from "#test/demo/helpers.ts";
import type { MeasureJob, MeasureResult } from "#test/demo/parts/measure.ts";

/** How much work some steps do. An interactive run needs less than a nightly one. */
export interface Effort {
  /** Number of connections that another user closes at once in step 5. */
  readonly hangUps: number;
  /** Number of power losses in step 6. */
  readonly powerLosses: number;
  /** Duration of the Consul outage in step 12. */
  readonly consulOutageSeconds: number;
}

export interface CheckContext {
  readonly demo: Demo;
  /** The page's URL on this machine. */
  readonly url: string;
  /** Packet capture, started before the mesh's first process if step 2 is selected. */
  readonly capture: Capture | undefined;
  readonly effort: Effort;
  /** Prints a progress message. */
  log(text: string): void;
}

export interface Step {
  readonly number: number;
  /** The statement that the step verifies. */
  readonly claim: string;
  /** Resolves to the measurements. Rejects with the failed assertion. */
  run(context: CheckContext): Promise<string>;
}

/** Throws an Error with the message from `otherwise` if the condition is false. */
export function assertThat(condition: boolean, otherwise: () => string): void {
  if (!condition) throw new Error(otherwise());
}

/** Runs a job inside a host (or on the router, which has no agent) as that user. */
export async function measure(
  { demo: { lab } }: CheckContext,
  where: DemoHost | typeof ROUTER,
  uid: number,
  job: MeasureJob,
): Promise<MeasureResult> {
  const namespace = typeof where === "string" ? where : namespaceOf(where);
  const { host, port } = typeof where === "string" ? job : outboundTarget(where, uid, job);
  const command = helperCommand("measure", { ...job, host, port });
  const finished = await lab.run(namespace, command, { uid, timeoutMs: 60_000 });
  if (finished.code !== 0)
    throw new Error(
      `a measurement on ${namespace} exited with ${finished.code}: ${finished.stderr}`,
    );
  return JSON.parse(finished.stdout) as MeasureResult;
}

type Requests = Extract<MeasureJob, { is: "requests" }>;

/** Builds a job of GET requests. By default they are sequential, on one connection. */
export const requests = (
  to: { readonly host: string; readonly port: number },
  path: string,
  more: Partial<Requests> = {},
): Requests => ({
  is: "requests",
  ...to,
  authority: `${to.host.includes(":") ? `[${to.host}]` : to.host}:${to.port}`,
  path,
  headers: {},
  times: 1,
  connections: 1,
  timeoutMs: 5_000,
  ...more,
});

export const formatOutcomes = (outcomes: { readonly [what: string]: number }): string =>
  Object.entries(outcomes)
    .map(([what, times]) => `${times} ${what}`)
    .join(", ") || "nothing";

export const isOnly = (
  outcomes: { readonly [what: string]: number },
  what: string,
  times: number,
): boolean => Object.keys(outcomes).length === 1 && outcomes[what] === times;
