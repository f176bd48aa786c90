// Attributes observed traffic to containers. The kernel counts by address, and Docker or podman
// supply the names.
import type { Listener, Observation } from "#agent/api/operator/observation.ts";
import type { ContainersLine } from "#agent/contracts/hosts/containers-line.ts";
import type { CallCounts, Counted } from "./counters.ts";

export class Containers {
  readonly #watch: (address: string) => void;
  /** All names that each address had during the observation. */
  readonly #names = new Map<string, Set<string>>();

  /** `watch` is called once for each address. */
  constructor(watch: (address: string) => void) {
    this.#watch = watch;
  }

  /** `line` is one output line of `meshctl containers`. */
  onLine(line: string): void {
    for (const [name, address] of (JSON.parse(line) as ContainersLine).containers) {
      if (!this.#names.has(address)) this.#watch(address);
      this.#names.set(address, (this.#names.get(address) ?? new Set()).add(name));
    }
  }

  get known(): NonNullable<Observation["containers"]> {
    return [...this.#names.keys()].flatMap((address) => {
      const name = this.#nameOf(address);
      return name === undefined ? [] : { name, address };
    });
  }

  /**
   * Returns undefined if several containers had the address, because the counts cannot distinguish
   * them.
   */
  #nameOf(address: string): string | undefined {
    const [name, other] = this.#names.get(address) ?? [];
    return other === undefined ? name : undefined;
  }

  /** Published ports with their clients, and the containers' own outbound calls. */
  callsIn({ published, ofContainers }: Counted): CallCounts & { listeners: readonly Listener[] } {
    const listeners = new Map<string, Listener>();
    for (const { to, protocol, port } of published) {
      const container = this.#nameOf(to);
      if (container === undefined) continue;
      const listener = { protocol, port, container, addresses: ["0.0.0.0"], uid: 0, program: "" };
      listeners.set(`${protocol} ${port}`, listener);
    }
    return {
      listeners: [...listeners.values()],
      received: published.map(({ to: _, ...call }) => call),
      // A container without a unique name counts as root, and so is admitted by its host's address.
      opened: ofContainers.map(({ from, to, protocol, port, count }) => {
        const container = this.#nameOf(from);
        return {
          uid: 0,
          ...(container === undefined ? {} : { container }),
          protocol,
          to,
          port,
          count,
        };
      }),
    };
  }
}
