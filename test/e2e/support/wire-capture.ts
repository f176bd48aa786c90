// Captures packets of host a as they reach or leave host c: by default, all between a and b.
import type { ChildProcess } from "node:child_process";
import { readFileSync, rmSync } from "node:fs";
import { ADDRESS, ADDRESS6, eventually, type Hosts } from "#test/support/hosts/hosts.ts";

const FILTER = `(host ${ADDRESS.a} and host ${ADDRESS.b}) or (host ${ADDRESS6.a} and host ${ADDRESS6.b})`;

export class WireCapture {
  readonly #child: ChildProcess;
  readonly #file: string;

  private constructor(hosts: Hosts, args: readonly string[]) {
    this.#file = `${hosts.directory}/wire`;
    rmSync(`${this.#file}.log`, { force: true }); // an earlier capture's
    const command = `tcpdump -i to-a -B 65536 -p -n -s 0 -Z root -w ${this.#file}.pcap`.split(" ");
    this.#child = hosts.spawn("c", [...command, ...args], { uid: 0, log: "wire" });
  }

  /** Resolves once the capture runs. `args` are further options of tcpdump, and its filter. */
  static async start(hosts: Hosts, args: readonly string[] = [FILTER]): Promise<WireCapture> {
    const capture = new WireCapture(hosts, args);
    await eventually("tcpdump starts", () => capture.#log.includes("listening on"));
    return capture;
  }

  get #log(): string {
    return readFileSync(`${this.#file}.log`, "utf8");
  }

  /** The packets that tcpdump has written, with one character per byte. */
  get packets(): string {
    return readFileSync(`${this.#file}.pcap`, "latin1");
  }

  /** Resolves to all packets. Rejects if the kernel dropped any. */
  async stop(): Promise<string> {
    const ended = new Promise<void>((resolve) => this.#child.once("exit", () => resolve()));
    this.#child.kill("SIGINT");
    await ended;
    if (!/^0 packets dropped by kernel/m.test(this.#log)) throw new Error(`tcpdump: ${this.#log}`);
    return this.packets;
  }
}
