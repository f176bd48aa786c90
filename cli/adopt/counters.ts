// Counts connections per client and server in the kernel, with an nftables table that has no
// verdicts. An nft process owns the table, and the kernel removes it whenever that process exits
// (`flags owner`, Linux 5.12, nft 1.0). This also counts millisecond connections, which polling
// open sockets would miss.
import { type ChildProcess, spawn } from "node:child_process";
import { type Observation, OPENINGS, type Opening } from "#agent/api/operator/observation.ts";
import { type ListedTable, parseListing } from "#agent/io/nft-listing.ts";
import { childDirectory, runProgram } from "#agent/io/program.ts";
import { CommandFailure } from "#cli/base/failure.ts";
import { publishedText, tableText } from "./counter-rules.ts";

/** Includes the pid, so that concurrent observations do not collide. */
const TABLE = `ironmesh_observed_${process.pid}`;

type Protocol = "tcp" | "udp";
const UDP: Protocol = "udp";

export type CallCounts = Pick<Observation, "received" | "opened">;

/** A call to or from a container. */
export interface ContainerCall {
  readonly from: string;
  readonly to: string;
  readonly protocol: Protocol;
  /** The port that the client dialled, before NAT. */
  readonly port: number;
  readonly count: number;
}

export interface Counted extends CallCounts {
  readonly openings: readonly {
    readonly port: number;
    readonly opening: Opening;
    readonly count: number;
  }[];
  /** `to` is a container's address. */
  readonly published: readonly ContainerCall[];
  /** `from` is a container's address. */
  readonly ofContainers: readonly ContainerCall[];
}

const NFT_TIMEOUT_MS = 10_000;
const RETRY_WITHIN_MS = 120_000;

export class TrafficCounters {
  readonly #owner: ChildProcess;
  #stderr = "";
  #udp = "";
  #hasContainers = false;

  private constructor(owner: ChildProcess) {
    this.#owner = owner;
    const note = (text: string): void => {
      this.#stderr = (this.#stderr + text).slice(-2_000);
    };
    owner.stderr?.setEncoding("utf8").on("data", note);
    owner.on("error", ({ message }) => note(message));
    owner.stdin?.on("error", () => {}); // nft has exited; the next listing reports that
  }

  /** Resolves when counting has started. Rejects if this kernel or its nft cannot count. */
  static async start(): Promise<TrafficCounters> {
    const PATH = `${process.env["PATH"] ?? ""}:/usr/sbin:/sbin`;
    const env = { ...process.env, PATH };
    // Ctrl-C and service managers signal the whole process group. nft ignores them and exits when
    // its input closes, after the last listing.
    const command = ["-c", "trap '' INT TERM; exec nft -i"];
    const counters = new TrafficCounters(
      spawn("sh", command, { stdio: ["pipe", "ignore", "pipe"], env, cwd: childDirectory() }),
    );
    counters.#send(tableText(TABLE));
    for (let waited = 0; (await counters.#list()) === undefined; waited += 50) {
      const hasFailed = waited >= NFT_TIMEOUT_MS || counters.#stderr !== "";
      await new Promise((resolve) => setTimeout(resolve, 50)); // also lets the rest of its error output arrive
      if (!hasFailed) continue;
      counters.stop();
      const [first = "nft does not respond"] = counters.#stderr.trim().split("\n");
      throw new CommandFailure(
        `calls cannot be counted on this host: ${first}`,
        "this needs nft 1.0 and Linux 5.12; nothing was changed",
      );
    }
    return counters;
  }

  #send(line: string): void {
    this.#owner.stdin?.write(`${line}\n`);
  }

  /** Sets the ports whose datagrams are counted. */
  watchDatagrams(ports: readonly number[]): void {
    const text = [...new Set(ports)].sort((a, b) => a - b).join(", ");
    if (text === this.#udp) return;
    this.#udp = text;
    this.#send(`flush set inet ${TABLE} datagrams`);
    if (text !== "") this.#send(`add element inet ${TABLE} datagrams { ${text} }`);
  }

  /** Starts counting calls to and from this container. */
  watchContainer(address: string): void {
    if (!this.#hasContainers) this.#send(publishedText(TABLE));
    this.#hasContainers = true;
    this.#send(`add element inet ${TABLE} boxes${address.includes(":") ? 6 : 4} { ${address} }`);
  }

  read(): Promise<Counted> {
    return readCounters((withinMs) => this.#list(withinMs));
  }

  async #list(withinMs = NFT_TIMEOUT_MS): Promise<string | undefined> {
    const { code, stdout } = await runProgram(["nft", "list", "table", "inet", TABLE], withinMs);
    return code === 0 ? stdout : undefined;
  }

  stop(): void {
    this.#owner.kill("SIGKILL");
  }
}

/**
 * Retries once after a failure: Ctrl-C also kills a running nft, and a busy host may need longer.
 */
export async function readCounters(
  list: (withinMs: number) => Promise<string | undefined>,
): Promise<Counted> {
  let reason = "";
  for (const withinMs of [NFT_TIMEOUT_MS, RETRY_WITHIN_MS]) {
    const text = await list(withinMs);
    const listed = parseListing(text ?? "");
    if (listed.ok && listed.value[0] !== undefined) return countedIn(listed.value[0]);
    reason = listed.ok ? "the nft process that counts them has ended" : listed.error;
  }
  throw new CommandFailure(
    `failed to read the counted calls: ${reason}`,
    "start the observation again",
  );
}

const protocolOf = (word: string | undefined): Protocol =>
  word === "udp" || word === "17" ? "udp" : "tcp";

/**
 * `established` counts packets, so each entry counts as one call, and only if no first packet was
 * seen.
 */
function withEstablished(
  begun: readonly ContainerCall[],
  established: readonly ContainerCall[],
): readonly ContainerCall[] {
  const all = [...established.map((one) => ({ ...one, count: 1 })), ...begun];
  return [
    ...new Map(
      all.map((one) => [`${one.from} ${one.to} ${one.protocol} ${one.port}`, one]),
    ).values(),
  ];
}

function countedIn({ sets }: ListedTable): Counted {
  /** The set's elements of both address families. */
  const elements = (wanted: string) =>
    [wanted, `${wanted}4`, `${wanted}6`]
      .flatMap((name) => sets.get(name) ?? [])
      .flatMap(({ key, packets }) => (key.at(-1) === "0" ? [] : [{ key, count: packets }]));
  const opened = (set: string) =>
    elements(set).map(({ key: [uid, to, port], count }) => ({
      uid: Number(uid),
      to: String(to),
      port: Number(port),
      count,
    }));
  const containerCalls = (set: string): readonly ContainerCall[] =>
    elements(set).map(({ key: [from, to, protocol, port], count }) => ({
      from: String(from),
      to: String(to),
      port: Number(port),
      count,
      protocol: protocolOf(protocol),
    }));
  return {
    received: elements("in").map(({ key: [from, protocol, port], count }) => ({
      from: String(from),
      protocol: protocolOf(protocol),
      port: Number(port),
      count,
    })),
    opened: [...opened("out"), ...opened("sent").map((one) => ({ ...one, protocol: UDP }))],
    openings: OPENINGS.flatMap((opening) =>
      elements(`began_${opening}`).map(({ key, count }) => ({
        port: Number(key[0]),
        opening,
        count,
      })),
    ),
    published: withEstablished(containerCalls("boxin"), containerCalls("heldin")),
    ofContainers: withEstablished(containerCalls("boxout"), containerCalls("heldout")),
  };
}
