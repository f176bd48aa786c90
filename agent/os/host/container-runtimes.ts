// Watches Docker and podman for the names, addresses and cgroups of this host's containers. Access
// to their sockets is equivalent to root, so this runs in a dedicated process (`meshctl
// containers`). Both runtimes serve Docker's API. HTTP/1.0 is used because a response then ends
// with its connection and needs no further parsing.

import { existsSync } from "node:fs";
import { connect, type Socket } from "node:net";
import { Backoff } from "#agent/base/backoff.ts";
import { parseExternalJson } from "#agent/base/format/external-json.ts";
import { ipFamily } from "#agent/base/net/ip-text.ts";
import { isCgroupPath } from "#agent/contracts/hosts/cgroup-path.ts";
import { type ContainersLine, isContainerName } from "#agent/contracts/hosts/containers-line.ts";
import { readText } from "#agent/io/host-files.ts";
import { readLines } from "#agent/os/files/lines.ts";

interface RuntimeEndpoint {
  readonly name: string;
  readonly socket: string;
  /**
   * If this unit exists, connecting would socket-activate the runtime. Without the pid file the
   * runtime is not running, and we do not connect.
   */
  readonly activation?: { readonly unit: string; readonly pidFile: string };
}
const RUNTIMES: readonly RuntimeEndpoint[] = [
  {
    name: "Docker",
    socket: "/run/docker.sock",
    activation: { unit: "/lib/systemd/system/docker.socket", pidFile: "/run/docker.pid" },
  },
  { name: "podman", socket: "/run/podman/podman.sock" },
];

/**
 * Doubles while a runtime fails, because systemd disables a socket whose service fails 5 times in
 * 10 s.
 */
const RETRY_MS = 1_000;
const RETRY_MAX_MS = 16_000;
const RESPONSE_BYTES_MAX = 64 * 1_048_576;
const EVENT_MAX = 1_048_576;
/** Maximum concurrent inspect requests. */
const INSPECTS_MAX = 8;
const CONTAINERS_MAX = 4_096;
/**
 * Maximum number of containers without an address. With CONTAINERS_MAX, it keeps a line within the
 * agent's length limit.
 */
const CGROUPS_MAX = 1_024;

/** Event names of both runtimes. */
const ENDS = new Set(["die", "died", "cleanup", "destroy", "remove"]);
const CHANGES = new Set(["start", "restart", "rename", "connect", "disconnect"]);

interface Container {
  readonly name: string;
  readonly addresses: readonly string[];
  /** Set only for a container without addresses. */
  readonly cgroup: string | undefined;
}

/** Calls `emit` with a line at the start and after each change. */
export async function reportContainers(
  emit: (line: string) => void,
  endpoints: readonly RuntimeEndpoint[] = RUNTIMES,
): Promise<void> {
  let lastLine = "";
  let timer: ReturnType<typeof setTimeout> | undefined;
  const write = (): void => {
    timer = undefined;
    const line = lineOf(runtimes);
    if (line !== lastLine) emit(line);
    lastLine = line;
  };
  let hasBegun = false;
  const runtimes = endpoints.map(
    (endpoint) =>
      new Runtime(endpoint, () => {
        // Batches changes, because many containers may start or stop at once.
        if (hasBegun) timer ??= setTimeout(write, 1);
      }),
  );
  await Promise.all(runtimes.map((runtime) => runtime.watch()));
  hasBegun = true;
  write();
}

function lineOf(runtimes: readonly Runtime[]): string {
  const live = runtimes.filter(({ isLive }) => isLive);
  const all = live.flatMap((runtime) => [...runtime.containers.values()]);
  const cgroups = all
    .flatMap(({ name, cgroup }) =>
      cgroup === undefined || name === "" ? [] : [[name, cgroup] as const],
    )
    .slice(0, CGROUPS_MAX);
  const containers = all
    .flatMap(({ name, addresses }) => addresses.map((address) => [name, address] as const))
    .slice(0, CONTAINERS_MAX);
  const line: ContainersLine = { runtimes: live.map(({ endpoint }) => endpoint.name), containers };
  return JSON.stringify(cgroups.length === 0 ? line : { ...line, cgroups });
}

class Runtime {
  readonly endpoint: RuntimeEndpoint;
  readonly containers = new Map<string, Container>();
  /** The runtime is running. Its containers are reported as soon as they are known. */
  isLive = false;
  #isInspectingAll = false;
  readonly #backoff = new Backoff({ baseMs: RETRY_MS, maxMs: RETRY_MAX_MS });
  readonly #onChange: () => void;
  /**
   * The latest inspect request for each container. A later event for the container invalidates the
   * response.
   */
  readonly #pending = new Map<string, object>();

  constructor(endpoint: RuntimeEndpoint, onChange: () => void) {
    this.endpoint = endpoint;
    this.#onChange = onChange;
  }

  /**
   * Subscribes to events and reconnects after failures. Resolves once it is known whether the
   * runtime is running.
   */
  watch(): Promise<void> {
    const { activation } = this.endpoint;
    const again = (afterMs: number): void => void setTimeout(() => void this.watch(), afterMs);
    if (activation && existsSync(activation.unit) && !existsSync(activation.pidFile)) {
      again(RETRY_MS);
      return Promise.resolve();
    }
    return new Promise((resolve) => {
      // Starts a second in the past, because podman begins streaming events some time after the
      // request.
      const target = `/events?since=${Math.floor(Date.now() / 1_000) - 1}`;
      const events = request(this.endpoint.socket, target);
      readLines(events, EVENT_MAX, (line) => this.#onEventLine(line));
      events.once("connect", () => {
        this.isLive = true;
        this.#onChange();
        this.#inspectAll().catch(() => events.destroy());
        resolve();
      });
      events.once("close", () => {
        // The runtime may reassign these addresses before it responds again.
        this.isLive = false;
        this.containers.clear();
        this.#pending.clear();
        this.#onChange();
        again(this.#backoff.nextMs());
        resolve();
      });
    });
  }

  async #inspectAll(): Promise<void> {
    const listed = (await getJson(this.endpoint.socket, "/containers/json")) as readonly {
      Id: string;
    }[];
    const ids = listed.map(({ Id }) => Id);
    this.#backoff.reset();
    this.#isInspectingAll = true;
    for (let i = 0; i < ids.length; i += INSPECTS_MAX)
      await Promise.all(ids.slice(i, i + INSPECTS_MAX).map((id) => this.#inspect(id)));
    this.#isInspectingAll = false;
    this.#onChange();
  }

  /** Skips the lines of the response head, which are not JSON. */
  #onEventLine(line: string): void {
    if (!line.startsWith("{")) return;
    const { Type, Action = "", Actor } = parseExternalJson(line) as RuntimeEvent;
    const id = Type === "network" ? Actor?.Attributes?.["container"] : Actor?.ID;
    if (id === undefined || (Type !== "network" && Type !== "container")) return;
    if (ENDS.has(Action)) {
      this.#pending.delete(id);
      this.containers.delete(id);
      this.#onChange();
    } else if (CHANGES.has(Action)) void this.#inspect(id);
  }

  /** For a container that is starting, Docker responds once it runs. */
  async #inspect(id: string): Promise<void> {
    const token = {};
    this.#pending.set(id, token);
    const response = await getJson(this.endpoint.socket, `/containers/${id}/json`).catch(
      () => undefined,
    );
    if (this.#pending.get(id) !== token) return;
    this.#pending.delete(id);
    const container = containerOf(response as InspectedContainer | undefined);
    if (container.addresses.length === 0 && container.cgroup === undefined)
      this.containers.delete(id);
    else this.containers.set(id, container);
    if (!this.#isInspectingAll) this.#onChange();
  }
}

interface RuntimeEvent {
  readonly Type?: string;
  readonly Action?: string;
  readonly Actor?: { readonly ID?: string; readonly Attributes?: Readonly<Record<string, string>> };
}

interface InspectedAddresses {
  readonly IPAddress?: string;
  readonly GlobalIPv6Address?: string;
}
interface InspectedContainer {
  readonly Id?: string;
  readonly Name?: string;
  readonly State?: { readonly Pid?: number };
  readonly NetworkSettings?: InspectedAddresses & {
    readonly Networks?: Readonly<Record<string, InspectedAddresses>>;
  };
}

/** The argument is undefined if the container is gone. */
function containerOf({
  Id = "",
  Name = "",
  State,
  NetworkSettings = {},
}: InspectedContainer = {}): Container {
  const name = Name.replace(/^\//, "");
  const networks = [NetworkSettings, ...Object.values(NetworkSettings.Networks ?? {})];
  const texts = networks.flatMap(({ IPAddress = "", GlobalIPv6Address = "" }) => [
    IPAddress,
    GlobalIPv6Address,
  ]);
  const addresses = [...new Set(texts)].filter((address) => ipFamily(address) !== 0);
  return {
    name: isContainerName(name) ? name : "",
    addresses,
    cgroup: addresses.length > 0 ? undefined : cgroupOf(Id, cgroupsOfProcess(State?.Pid ?? 0)),
  };
}

function cgroupsOfProcess(pid: number): string {
  return readText(`/proc/${Number(pid)}/cgroup`) ?? ""; // the container may have ended
}

/**
 * Returns the container's own cgroup, given /proc/PID/cgroup of its first process (cgroups(7)). The
 * path ends at the component with the container's id. This rules out a reused PID, a cgroup shared
 * by all containers, and sub-cgroups. cgroups v2 is tried first.
 */
export function cgroupOf(id: string, lines: string): string | undefined {
  if (!/^[0-9a-f]{64}$/.test(id)) return undefined;
  const below = (hierarchy: string): string | undefined =>
    new RegExp(`^${hierarchy}:/(.*?${id}[^/\\n]*)`, "m").exec(lines)?.[1];
  const path = below("0:") ?? below("\\d+:[^:\\n]*freezer[^:\\n]*");
  return path !== undefined && isCgroupPath(path) ? path : undefined;
}

function request(path: string, target: string): Socket {
  const socket = connect({ path });
  socket.once("connect", () => socket.write(`GET ${target} HTTP/1.0\r\n\r\n`));
  socket.on("error", () => socket.destroy());
  return socket;
}

function getJson(path: string, target: string): Promise<unknown> {
  return new Promise((resolve, reject) => {
    const socket = request(path, target);
    const pieces: Buffer[] = [];
    let bytes = 0;
    socket.on("data", (piece: Buffer) => {
      pieces.push(piece);
      bytes += piece.length;
      if (bytes > RESPONSE_BYTES_MAX) socket.destroy();
    });
    socket.once("close", () => {
      const text = Buffer.concat(pieces).toString();
      const isOk = /^HTTP\/1\.[01] 200 /.test(text);
      try {
        if (!isOk) throw new Error(`${path} responded with ${text.slice(0, 200)}`);
        resolve(parseExternalJson(text.slice(text.indexOf("\r\n\r\n"))));
      } catch (error) {
        reject(error);
      }
    });
  });
}
