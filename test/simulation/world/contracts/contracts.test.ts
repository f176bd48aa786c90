// Runs the same scripts on the real kernel and runtime and on their stand-ins, and compares what
// the program saw. The samples have a fixed seed, because real kernels differ in rare cases.
import { beforeAll, expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, realpathSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import fc from "fast-check";
import { SOL_SOCKET } from "#agent/os/sys/libc.ts";
import { loadPrograms } from "#test/simulation/world/bundle.ts";
import { Machine } from "#test/simulation/world/kernel/machine.ts";
import { Network } from "#test/simulation/world/kernel/network.ts";
import { Scheduler } from "#test/simulation/world/kernel/scheduler.ts";
import { entryPoints } from "#test/simulation/world/runtime/workers.ts";
import { isFullTier, sampleSize } from "#test/support/base/full-tier.ts";
import { isSkipped, NEEDS_PRIVILEGES } from "#test/support/base/skip.ts";
import {
  type TestCa,
  testCa,
  testIntermediate,
  testLeaf,
} from "#test/support/security/test-pki.ts";
import { type Input, type Keys, type Output, SO_ATTACH_FILTER } from "./script.ts";

/** Random scripts. Each step takes one word from each of `choices`. */
function sample(count: number, length: number, ...choices: string[]): string[] {
  const step = fc.tuple(...choices.map((words) => fc.constantFrom(...words.split(" "))));
  return fc
    .sample(fc.array(step, { minLength: length, maxLength: length }), {
      seed: 1,
      numRuns: sampleSize(count),
      unbiased: true,
    })
    .map((steps) => steps.map((words) => words.join(" ")).join(", "));
}

const after = (first: string, scripts: string[]) => scripts.map((rest) => `${first}, ${rest}`);

const PATHS = "file dir new link dir/file dir/new link/file new/new";
const BINDS = [1, 2, 3].flatMap((length) =>
  sample(
    25 * length,
    length,
    "127.93.0.1 127.93.0.1 0.0.0.0 127.93.0.2",
    "none SO_REUSEADDR SO_REUSEPORT",
    "listen listen idle",
  ),
);
const HANDSHAKES = [
  ...["chained", "expired", "foreign", "foreignChain", "foreignExpired", "expiredIssuer"].flatMap(
    (keys) => [`${keys} valid web h2`, `valid ${keys} web h3`],
  ),
  "none valid web h2",
  "valid valid other h2",
];
const ENDINGS = [
  "client write, server write, client end, server write, server end",
  "server write end, client write end",
  "client write close, server write, server write",
  "server close, client close",
  "client end, server close",
  "client end, client close",
  "server pause, client write end, server resume, server end",
  "server end, server pause, client write end, server resume",
  "server pause, client write close, server resume",
];
const RESETS = [
  "client reset",
  "server write, server reset",
  "client end, server reset",
  "client end, client reset, server write",
];

const SCRIPTS = {
  tcp: sample(
    500,
    7,
    "client server",
    "send send send recv recv recvOne peek error end end endBoth linger reset close",
  ),
  backpressure: ["read", "reset", ...(isFullTier ? ["stall"] : [])],
  ...(isFullTier &&
    !isSkipped("the contract of packet loss", NEEDS_PRIVILEGES) && {
      loss: ["connect 1500 1400", "send 1000 900", "idle 0 1900", "idle 2950 2800"],
    }),
  bind: [...after("tcp", [...BINDS, "198.51.100.93"]), ...after("udp", BINDS)],
  udp: sample(
    200,
    10,
    "0 1 2",
    "connect send sendto sendto recvfrom recvfrom owner close",
    "0 1 2",
  ),
  unix: sample(100, 6, "send send send receive receive discard refuse closeReader closeWriter"),
  files: sample(
    300,
    6,
    "write create append appendOpen truncateOpen read list stat realpath chmod mkdir mkdirAll rm rmAll rmdir rename rename link",
    PATHS,
    PATHS,
  ),
  bunTls: [
    ...HANDSHAKES,
    "valid valid web h9",
    "valid chained  h2",
    ...[
      "reset",
      "pause, client reset",
      "pause, server reset",
      "pause, server resume",
      "pause, client close, server resume",
      "pause, server close",
      "pause, client reset, server resume",
    ].map((rest) => `valid valid web h2 ${rest}`),
    ...after("valid valid web h2", [
      ...ENDINGS,
      ...RESETS,
      "client write reset",
      "server pause, client write, client reset, server resume",
      "server pause, client write, server close",
      "client end write",
      "client close, server end",
      "client close, client write, server reset",
      "server pause, client close, server close",
      "server end, server pause, client reset",
    ]),
  ],
  nodeNet: [
    "refused",
    "noPath",
    ...["halfOpen", "default"].flatMap((mode) => after(mode, [...ENDINGS, ...RESETS])),
  ],
  nodeTls: [...HANDSHAKES, ...after("valid valid web", ENDINGS)],
  contexts: ["valid valid, chained chained, valid chained"],
  http: ["echo, echo, close, cut, echo"],
  signatures: ["ec, ed25519"],
  timers: ["0, 1, 1, 3"],
};

async function createKeys(): Promise<Keys> {
  const [root, foreign] = [await testCa(), await testCa("foreign")];
  const issue = async (issuer: TestCa, sendsIssuer: boolean, expiresInMs?: number) => {
    const { certificates, keyPem } = await testLeaf(issuer, ["web"], expiresInMs);
    return {
      ca: root.pem,
      key: keyPem,
      cert: `${certificates[0]}\n${sendsIssuer ? issuer.pem : ""}`,
    };
  };
  return {
    none: { ca: root.pem },
    valid: await issue(root, false),
    expired: await issue(root, false, -60_000),
    chained: await issue(await testIntermediate(root, 3_600_000), true),
    expiredIssuer: await issue(await testIntermediate(root, -60_000), true),
    foreignExpired: await issue(foreign, false, -60_000),
    foreign: await issue(foreign, false),
    foreignChain: await issue(foreign, true),
  };
}

function runReal(directory: string, input: string): Output {
  try {
    writeFileSync(`${directory}/input.json`, input);
    execFileSync(process.execPath, [`${import.meta.dir}/program.ts`, directory], {
      timeout: 60_000,
    });
    return JSON.parse(readFileSync(`${directory}/output.json`, "utf8"));
  } finally {
    rmSync(directory, { recursive: true });
  }
}

/** Loses every packet while a socket has a filter. */
class FilteredNetwork extends Network {
  override send(...packet: Parameters<Network["send"]>): void {
    const sockets = packet[0].sockets.values().flatMap((set) => set);
    if (!sockets.some((one) => one.isReferenced && one.option(SOL_SOCKET, SO_ATTACH_FILTER)))
      super.send(...packet);
  }
}

async function runSimulated(directory: string, input: string): Promise<Output> {
  await loadPrograms("contracts", { contracts: "test/simulation/world/contracts/program.ts" });
  const { promise, resolve, reject } = Promise.withResolvers();
  const scheduler = new Scheduler(1);
  const machine = new Machine(
    "host",
    "10.0.0.1",
    new FilteredNetwork(scheduler, { onPayload() {}, onUncaught: reject }),
  );
  machine.clockAheadMs = Date.now() - machine.wallMs;
  machine.disk.install(`${directory}/input.json`, input);
  machine.spawn({ argv: ["program", directory], uid: 1_000, output() {} }, () =>
    resolve(entryPoints["contracts"]?.()),
  );
  await scheduler.run(promise);
  return JSON.parse(machine.disk.get(`${directory}/output.json`).bytes.toString());
}

let real: Output;
let simulated: Output;

beforeAll(async () => {
  const input = JSON.stringify({ scripts: SCRIPTS, keys: await createKeys() } satisfies Input);
  const directory = realpathSync(mkdtempSync(`${tmpdir()}/contracts-`));
  real = runReal(directory, input);
  simulated = await runSimulated(directory, input);
}, 120_000);

for (const [name, scripts] of Object.entries(SCRIPTS))
  test(`the stand-ins behave like the real kernel and runtime: ${name}`, () => {
    for (const i of scripts.keys()) {
      expect(real[name]?.[i]?.length).toBeGreaterThan(1);
      expect(simulated[name]?.[i]).toEqual(real[name]?.[i]);
    }
  });
