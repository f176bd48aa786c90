// The QuotaStore in Consul's KV store. A value without a valid seal counts as deleted.
import type { ConsulClient, KvOperation } from "#registry/consul/client.ts";
import type { Sealer } from "#registry/store/seal.ts";
import type { QuotaStore, QuotaWrite } from "./quota-store.ts";

interface ConsulQuotasDeps {
  readonly consul: ConsulClient;
  readonly sealer: Sealer;
}

export class ConsulQuotas implements QuotaStore {
  readonly isShared = true;
  readonly #headKey: string;
  readonly #segmentPrefix: string;
  readonly #deps: ConsulQuotasDeps;

  constructor(prefix: string, deps: ConsulQuotasDeps) {
    this.#headKey = `${prefix}/quota/head`;
    this.#segmentPrefix = `${prefix}/quota/segment/`;
    this.#deps = deps;
  }

  async readHead(): ReturnType<QuotaStore["readHead"]> {
    const { value: entry } = await this.#deps.consul.getKey(this.#headKey);
    return {
      text: entry && this.#deps.sealer.open(entry.key, entry.value),
      revision: entry?.modifyIndex ?? 0,
    };
  }

  async readSegments(): Promise<ReadonlyMap<number, string>> {
    const segments = new Map<number, string>();
    for (const { key, value } of (await this.#deps.consul.getBelow(this.#segmentPrefix)).value) {
      const text = this.#deps.sealer.open(key, value);
      if (text !== undefined) segments.set(Number(key.slice(this.#segmentPrefix.length)), text);
    }
    return segments;
  }

  write({ expectRevision, head, put, remove }: QuotaWrite): Promise<number | undefined> {
    const sealed = (key: string, text: string) => ({
      key,
      value: this.#deps.sealer.seal(key, text),
    });
    const operations: KvOperation[] = [
      { verb: "cas", ...sealed(this.#headKey, head), index: expectRevision },
    ];
    if (put !== undefined)
      operations.push({ verb: "set", ...sealed(this.#segmentPrefix + put[0], put[1]) });
    for (const id of remove) operations.push({ verb: "delete", key: this.#segmentPrefix + id });
    return this.#deps.consul.transact(operations);
  }
}
