// Implements `meshctl adopt --observe`: wires the observation to the kernel, the container
// runtimes, a file and the server.
import { hostname } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { isHostName, type Listener, type Observation } from "#agent/api/operator/observation.ts";
import { isInRanges } from "#agent/base/net/port-ranges.ts";
import { writeAtomicSync } from "#agent/io/atomic-file.ts";
import { CommandFailure, usage } from "#cli/base/failure.ts";
import type { AdminClient } from "#cli/client/admin-client.ts";
import type { CommandContext } from "#cli/client/command-context.ts";
import { adminOf } from "#cli/client/local-agent.ts";
import { readHostFiles } from "#cli/host/state.ts";
import { isRoot } from "#cli/service/system.ts";
import { Containers } from "./containers.ts";
import { TrafficCounters } from "./counters.ts";
import { type Declared, observe } from "./observe.ts";
import { upload } from "./upload.ts";

const UPLOAD_EVERY_MS = 60_000;
const UPLOADS_MAX = 3;

export interface WatchOptions {
  readonly for: number;
  readonly host?: string;
  readonly save?: string;
  readonly admin?: string;
  readonly stateDir: string;
}

export async function watch(cli: CommandContext, given: WatchOptions): Promise<Observation> {
  const { terminal, programs } = cli;
  if (!isRoot())
    throw new CommandFailure(
      "--observe needs root, to see which programs listen",
      "sudo meshctl adopt --observe",
    );
  const files = readHostFiles(given.stateDir);
  const joined = files?.ok === true ? files.value : undefined;
  const host = given.host ?? joined?.host ?? hostname();
  if (!isHostName(host))
    throw usage(
      `${JSON.stringify(host)} is not a valid host name`,
      "give --host, as it joined the mesh",
    );
  const over = new AbortController();
  const end = (): void => over.abort();
  for (const signal of ["SIGINT", "SIGTERM"] as const) process.once(signal, end);
  const counters = await TrafficCounters.start();
  let sending: Promise<unknown> = Promise.resolve();
  let sentMs = terminal.nowMs();
  try {
    const containers = new Containers((address) => counters.watchContainer(address));
    await programs.containers((line) => containers.onLine(line));
    terminal.err(`watching ${host} for ${given.for / 1_000} s; Ctrl-C stops early`);
    const last = await observe(
      { host, forMs: given.for, agentUid: joined?.directory.uid || undefined },
      {
        counters,
        containers,
        nowMs: terminal.nowMs,
        sleep: (ms) => sleep(ms, undefined, { signal: over.signal }).catch(() => undefined), // aborted
        isOver: () => over.signal.aborted,
        declared: () => declaredPorts(adminOf(cli, given)),
        onProgress: (seen) => {
          if (given.save !== undefined) saveObservation(given.save, seen);
          if (joined === undefined || terminal.nowMs() - sentMs < UPLOAD_EVERY_MS) return;
          sentMs = terminal.nowMs();
          sending = upload(given.stateDir, seen);
        },
      },
    );
    await sending;
    if (joined !== undefined) terminal.err(uploadText(await uploadLast(given.stateDir, last)));
    return last;
  } finally {
    counters.stop();
    for (const signal of ["SIGINT", "SIGTERM"] as const) process.off(signal, end);
  }
}

/** Retries, because no later upload makes up for the last one. */
async function uploadLast(stateDir: string, seen: Observation): Promise<string | undefined> {
  for (let tries = 1; ; tries++) {
    const failure = await upload(stateDir, seen);
    if (failure === undefined || tries === UPLOADS_MAX) return failure;
    await sleep(1_000);
  }
}

const uploadText = (failure: string | undefined): string =>
  failure === undefined
    ? "The config server has this observation. Next, as an operator: `meshctl adopt` shows the proposal for all hosts, and `meshctl adopt --apply` applies it."
    : `warning: failed to send the observation to the config server: ${failure}. The proposal below, and the file of --save, are complete.`;

/** Knows nothing if no agent responds, as on a host that has not joined. */
async function declaredPorts(agent: AdminClient): Promise<Declared> {
  const [snapshot, status] = await Promise.all([
    agent.snapshot().catch(() => undefined),
    agent.status().catch(() => undefined),
  ]);
  const has = ({ protocol, port, uid, user }: Listener): boolean =>
    (snapshot?.workloads ?? []).some(({ ports, selector, dynamicPorts = [] }) => {
      const isOwn =
        selector.is === "uid"
          ? selector.uid === uid
          : selector.is === "user" && selector.user === user;
      if (isOwn && protocol === "tcp" && isInRanges(dynamicPorts, port)) return true;
      return ports.some(
        (one) => one.appPort === port && (one.protocol === "udp") === (protocol === "udp"),
      );
    });
  const warnings = (status?.warnings ?? [])
    .filter(({ code }) => code === "undeclared_listeners")
    .map(({ message, hint }) => `${message}; ${hint}`);
  return { has, warnings };
}

/** Writes atomically, so that a full disk cannot destroy days of observation. */
function saveObservation(file: string, seen: Observation): void {
  writeAtomicSync(file, `${JSON.stringify(seen, undefined, 1)}\n`);
}
