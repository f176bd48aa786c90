// Which workload a container is: the one that names it, else the one of the narrowest network that holds its address.

import type { LocalWorkload } from "../local-workload.ts";
import { type AddressBlocks, addressBlocks } from "../match/address-block.ts";
import { containersOf, mayHaveNetwork } from "./process-selectors.ts";

/** What this host's container runtimes tell of their containers. */
export interface ContainerNames {
  /** Containers of one pod share an address. An address that the agent found in the kernel has its workload's `NAMESPACE/NAME`. */
  readonly containers: readonly (readonly [name: string, address: string])[];
  /** A container that is not among them may have started a moment ago. */
  readonly isLive: boolean;
}

interface Network {
  /** Index into Snapshot.workloads. */
  readonly workload: number;
  readonly bits: number;
  readonly block: AddressBlocks;
}

export class ContainerNetworks {
  readonly #networks: readonly Network[];
  readonly #byName: ReadonlyMap<string, number>;

  constructor(workloads: readonly (Pick<LocalWorkload, "selector"> & Partial<LocalWorkload>)[]) {
    this.#networks = workloads
      .flatMap(({ selector }, workload) =>
        selector.is === "network" ? [networkOf(selector.network, workload)] : [],
      )
      .sort((a, b) => b.bits - a.bits);
    const names = workloads.flatMap((one, workload) =>
      mayHaveNetwork(one)
        ? [...containersOf(one), `${one.namespace}/${one.name}`].map(
            (name) => [name, workload] as const,
          )
        : [],
    );
    this.#byName = new Map(names);
  }

  /** Some workload is a task, or a container of a certain name. */
  get hasNames(): boolean {
    return this.#byName.size > 0;
  }

  /** `names`: of the containers at that address. Undefined: a container of no workload, which calls as its host. */
  workloadOf(address: string, names: readonly string[] = []): number | undefined {
    const named = names.find((name) => this.#byName.has(name));
    return named === undefined
      ? this.#networks.find(({ block }) => block.has(address))?.workload
      : this.#byName.get(named);
  }
}

/** A bare address is the narrowest there is, in either family. */
function networkOf(text: string, workload: number): Network {
  const [, bits = "128"] = text.split("/");
  return { workload, bits: Number(bits), block: addressBlocks([text]) };
}
