// Captures every packet between the hosts a and b as it crosses host c.
import type { ChildProcess } from "node:child_process";
import { readFileSync } from "node:fs";
import { ADDRESS, ADDRESS6, eventually, type Hosts } from "../../support/hosts/hosts.ts";

const FILTER = `(host ${ADDRESS.a} and host ${ADDRESS.b}) or (host ${ADDRESS6.a} and host ${ADDRESS6.b})`;

export class WireCapture {
  readonly #child: ChildProcess;
  readonly #file: string;

  private constructor(hosts: Hosts) {
    this.#file = `${hosts.directory}/wire`;
    const command = `tcpdump -i to-a -B 65536 -p -n -s 0 -Z root -w ${this.#file}.pcap`.split(" ");
    this.#child = hosts.spawn("c", [...command, FILTER], { uid: 0, log: "wire" });
  }

  /** Resolves once the capture runs. */
  static async start(hosts: Hosts): Promise<WireCapture> {
    const capture = new WireCapture(hosts);
    await eventually("tcpdump starts", () => capture.#log.includes("listening on"));
    return capture;
  }

  get #log(): string {
    return readFileSync(`${this.#file}.log`, "utf8");
  }

  /** Resolves to the packets, with one character per byte. Rejects if the kernel dropped any. */
  async stop(): Promise<string> {
    const ended = new Promise<void>((resolve) => this.#child.once("exit", () => resolve()));
    this.#child.kill("SIGINT");
    await ended;
    if (!/^0 packets dropped by kernel/m.test(this.#log)) throw new Error(`tcpdump: ${this.#log}`);
    return readFileSync(`${this.#file}.pcap`, "latin1");
  }
}
