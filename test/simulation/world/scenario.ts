// What a seed chooses. A scenario is plain JSON, so it can be shrunk, read, edited and replayed.
import fc from "fast-check";
import { ACTIONS, anyVariant } from "./actions.ts";
import { type Client, PROTOCOLS } from "./calls.ts";
import { BLACKOUT, FAULTS } from "./faults.ts";
import { CLONE, RESTORE, ROTATE_SECRET } from "./procedures.ts";
import { isDefault, kindOf, VARIANTS } from "./resources.ts";
import { anyHostNumber, type StepKind } from "./step.ts";
import { BEHAVIORS, FAILING } from "./traffic/behaviors.ts";
import { TRIAL_NAMES } from "./trials/trials.ts";
import type { Setup } from "./world.ts";

export const STEP_KINDS: Readonly<Record<string, StepKind>> = {
  ...FAULTS,
  ...ACTIONS,
  blackout: BLACKOUT,
  restore: RESTORE,
  clone: CLONE,
  "rotate-secret": ROTATE_SECRET,
};

/** Its other fields are the arguments of its kind. */
export interface Step {
  /** The time since the start of the step before. */
  readonly afterMs: number;
  readonly is: string;
}

export interface Scenario extends Setup {
  readonly steps: readonly Step[];
  /** They run after the steps, in the healed mesh. Default: none. */
  readonly trials?: readonly string[];
}

const mostly = <T>(usual: fc.Arbitrary<T>, rare: fc.Arbitrary<T>, weight: number) =>
  fc.oneof({ arbitrary: usual, weight }, rare);

const NETWORK = [
  "packet-loss",
  "isolate",
  "partition",
  "link-down",
  "dial-errors",
  "forget-sessions",
];

/**
 * A seed concentrates on some kinds of steps and on some machines, so that they meet (swarm
 * testing). A fault that may fail every call would also hide the effects of milder ones.
 */
const FOCUSES: readonly { kinds: readonly string[]; machines: readonly string[] }[] = [
  {
    kinds: [
      ...NETWORK,
      "reset-sessions",
      "reject-sessions",
      "busy-threads",
      "set-workers",
      "upgrade",
      "roll-back",
      "restart",
      "rotate-root",
      "renew",
      "scale-up",
    ],
    machines: ["vm0", "vm1"],
  },
  {
    kinds: [
      ...NETWORK,
      "power-loss",
      "app-crash",
      "kill",
      "pause",
      "drain",
      "upgrade",
      "thread-crash",
      "stop",
      "servers-down",
      "failover",
      "failed-upgrade",
      "appliance-fails",
      "appliance-blocks",
    ],
    machines: ["vm1"],
  },
  {
    kinds: [
      ...NETWORK,
      "power-loss",
      "kill",
      "pause",
      "full-disk",
      "wrong-clock",
      "consul-errors",
      "interrupt",
      "revoke-operator",
      "checkpoint",
      "clone",
      "scale-in",
      "apply-and-revert",
      "apply",
      "stage",
      "undo",
      "join",
      "remove",
      "rotate-root",
    ],
    machines: ["server0", "server1", "consul"],
  },
  { kinds: [...Object.keys(ACTIONS), "full-disk", "slow-disk"], machines: ["vm0", "vm1"] },
  { kinds: Object.keys(STEP_KINDS), machines: ["vm0", "vm1", "server0"] },
  { kinds: Object.keys(STEP_KINDS), machines: [] },
];

function anyStepOf(is: string, machines: readonly string[]): fc.Arbitrary<Step> {
  const { args } = STEP_KINDS[is] as StepKind;
  const isInFocus = (one: object): boolean => "on" in one && machines.includes(`${one.on}`);
  return fc
    .tuple(fc.oneof(fc.nat(300), fc.nat(3_000), fc.nat(10_000)), fc.array(args, { minLength: 10 }))
    .map(([afterMs, choices]) => ({ afterMs, is, ...(choices.find(isInFocus) ?? choices[0]) }));
}

const anySteps = fc.constantFrom(...FOCUSES).chain(({ kinds, machines }) => {
  const weighted = kinds.flatMap((is) => Array<string>(STEP_KINDS[is]?.weight ?? 1).fill(is));
  return fc.shuffledSubarray(weighted, { minLength: 3, maxLength: 10 }).chain((some) =>
    fc.array(fc.oneof(...some.map((is) => anyStepOf(is, machines))), {
      minLength: 4,
      maxLength: 12,
      size: "max",
    }),
  );
});

/** One variant of about every second kind. Those that fail calls are rarer, because they hide faults, and so is Lua, which is slow to load. */
const anyFeatures = fc
  .tuple(
    fc.shuffledSubarray(
      [...VARIANTS].flatMap(([name, { denies, breaks }]) =>
        denies || breaks || name.includes("/lua") ? [] : name,
      ),
    ),
    fc.array(anyVariant, { maxLength: 2 }),
  )
  .map((lists) =>
    [...new Map(lists.flat().map((name) => [kindOf(name), name])).values()].filter(
      (name) => !isDefault(name),
    ),
  );

/** An app's own errors excuse ejections and rollbacks, so most seeds have none. */
const anyBehaviors = mostly(
  fc.subarray(
    BEHAVIORS.filter((one) => !FAILING.includes(one)),
    { minLength: 8 },
  ),
  fc.subarray(BEHAVIORS, { minLength: 16 }),
  2,
);

const anyClient = fc.record({
  protocol: fc.constantFrom("http", "http", "grpc", "tcp", "udp"),
  as: fc.constantFrom("alice", "alice", "bob", "bob", "gateway", "plaintext"),
  host: anyHostNumber,
  everyMs: fc.constantFrom(500, 1_000, 2_000),
  connections: fc.constantFrom(1, 4),
  callsPerConnection: fc.constantFrom(1, 10, 40, 10_000),
  whenSlow: fc.constantFrom("wait", "wait", "reconnect", "reconnect", "abort"),
});

/** The first host always uses every protocol. */
const anyClients = fc.array(anyClient, { minLength: 6, maxLength: 9 }).map((clients) =>
  clients.map((client, i): Client => {
    const protocol = PROTOCOLS[i];
    return protocol === undefined ? client : { ...client, protocol, as: "alice", host: 0 };
  }),
);

const anyScenario = fc.record({
  hosts: mostly(fc.integer({ min: 3, max: 5 }), fc.integer({ min: 6, max: 30 }), 50),
  endpoints: fc.integer({ min: 1, max: 3 }),
  v2Status: mostly(fc.constant(200), fc.constantFrom(404, 503), 10),
  delayMs: fc.constantFrom(0.2, 0.2, 2, 15),
  agentOptions: fc.subarray(["--workers=2", "--mode=all", "--test-quiet-time=5s"]),
  features: anyFeatures,
  behaviors: anyBehaviors,
  clients: anyClients,
  steps: anySteps,
  stepMsMax: fc.constantFrom(0, 0, 0.3, 1),
});

/** So many consecutive seeds run every trial once. */
export const ROUND_SEEDS = 10;

export const scenarioOf = (seed: number): Scenario => ({
  seed,
  ...(fc.sample(anyScenario, {
    seed: Math.imul(seed, 0x9e3779b1),
    numRuns: 1,
    unbiased: true,
  })[0] as Omit<Scenario, "seed" | "serverOptions">),
  serverOptions: seed % 5 === 0 ? ["--certificate-lifetime=4m"] : [],
  trials: TRIAL_NAMES.filter((_, i) => i % ROUND_SEEDS === seed % ROUND_SEEDS),
});

/** Only these trials, on the seed's machines. */
export function trialsOf(pattern: RegExp, seed: number): Scenario {
  const trials = TRIAL_NAMES.filter((name) => pattern.test(name));
  if (trials.length === 0)
    throw new Error(`no trial matches ${pattern}: use one of ${TRIAL_NAMES}`);
  return { ...scenarioOf(seed), features: [], clients: [], steps: [], trials };
}

/**
 * Removes each part that the failure does not need. A run takes seconds, so this tries each part
 * once, where fast-check would try hundreds of values.
 */
export async function shrink(
  failing: Scenario,
  fails: (scenario: Scenario) => Promise<boolean>,
): Promise<Scenario> {
  let smallest = failing;
  const attempt = async (change: Partial<Scenario>): Promise<void> => {
    const candidate = { ...smallest, ...change };
    if (!Bun.deepEquals(candidate, smallest) && (await fails(candidate))) smallest = candidate;
  };
  await attempt({ trials: [] });
  await attempt({ steps: [] });
  await attempt({ features: [] });
  await attempt({ behaviors: [] });
  await attempt({ hosts: Math.min(5, failing.hosts) });
  await attempt({ clients: [] });
  for (const list of [
    "trials",
    "steps",
    "clients",
    "features",
    "agentOptions",
    "serverOptions",
  ] as const)
    for (let i = (smallest[list]?.length ?? 0) - 1; i >= 0; i--)
      await attempt({ [list]: smallest[list]?.toSpliced(i, 1) });
  for (let size = 8; size >= 1; size /= 2)
    for (let i = (smallest.behaviors?.length ?? 0) - size; i >= 0; i -= size)
      await attempt({ behaviors: smallest.behaviors?.toSpliced(i, size) ?? [] });
  for (const change of [{ v2Status: 200 }, { delayMs: 0.2 }, { endpoints: 1 }, { stepMsMax: 0 }])
    await attempt(change);
  return smallest;
}

/** JSON with one line for each client and step. */
export function formatScenario({ clients, steps, ...rest }: Scenario): string {
  const lines = (list: readonly object[]) => list.map((one) => `\n  ${JSON.stringify(one)}`).join();
  return `${JSON.stringify(rest).slice(0, -1)},\n "clients":[${lines(clients)}],\n "steps":[${lines(steps)}]}\n`;
}
