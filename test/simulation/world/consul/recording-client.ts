// A Consul client that records responses in a form that is the same for any correct Consul.
import type { SimulatedConsul } from "./consul.ts";

type Send = (
  method: string,
  url: string,
  body: string | null,
) => ReturnType<SimulatedConsul["respond"]>;

/** The fields that are compared, by API. They include all that servers write and read back. */
const KEY_FIELDS =
  "Results Errors OpIndex What KV Key Value Flags Session LockIndex CreateIndex ModifyIndex".split(
    " ",
  );
const SESSION_FIELDS = ["ID", "Name", "TTL"];
const CATALOG_FIELDS =
  "Node Address Meta Services Service ID Port Tags Weights Passing Warning Checks CheckID Name Status Output".split(
    " ",
  );
/** The reads that servers watch. */
const INDEXED = /^(kv\/(?!.*\?(keys|recurse))|catalog\/(services|nodes)|health\/state)/;

export class RecordingClient {
  readonly #prefix: string;
  readonly #send: Send;
  readonly #sessions: string[] = [];
  readonly #lastIndexes = new Map<string, number>();
  readonly #records: object[] = [];

  constructor(prefix: string, send: Send) {
    this.#prefix = prefix;
    this.#send = send;
  }

  /** `path` follows `/v1/`. `~` stands for the key prefix, and `@N` for the id of session N. */
  async send(method: string, path: string, body?: unknown): Promise<{ index: string | undefined }> {
    const text = typeof body === "string" || body === undefined ? body : JSON.stringify(body);
    const url = `/v1/${path}${path.includes("?") ? "&" : "?"}consistent=1`
      .replace("~", this.#prefix)
      .replace(/@(\d)/, (_, i) => this.#sessions[Number(i)] ?? "");
    const request = `${method} ${path} ${text ?? ""}`
      .replace(/(index\W+)\d+/gi, "$1")
      .slice(0, 400);
    const record = { request };
    this.#records.push(record);
    const {
      status,
      headers,
      body: received,
    } = await this.#send(method, url, text?.replaceAll("~", this.#prefix) ?? null);
    const index = INDEXED.test(path) ? headers["x-consul-index"] : undefined;
    // Servers only quote the texts of errors, which differ between versions of Consul.
    const json = status === 200 || status === 409 ? this.#parse(path, received) : undefined;
    if (path === "session/create" && status === 200) this.#sessions.push(json.ID);
    Object.assign(record, { status, json, index: index && `#${index}` });
    return { index };
  }

  /** The key's ModifyIndex in the last response that had it, or 0. */
  lastIndexOf(key: string): number {
    return this.#lastIndexes.get(this.#prefix + key) ?? 0;
  }

  /** In the order of the requests. Each index is replaced by its rank, and each session by `@N`. */
  responses(): unknown {
    let text = JSON.stringify(this.#records);
    for (const [i, id] of this.#sessions.entries()) text = text.replaceAll(id, `@${i}`);
    const indexes = [...new Set(text.match(/(?<=#)\d+/g))].sort((a, b) => Number(a) - Number(b));
    return JSON.parse(text.replace(/(?<=#)\d+/g, (index) => String(indexes.indexOf(index))));
  }

  #parse(path: string, text: string) {
    const fields = /^(kv|txn)/.test(path)
      ? KEY_FIELDS
      : /^session/.test(path)
        ? SESSION_FIELDS
        : CATALOG_FIELDS;
    return JSON.parse(text, (name, value) => {
      if (/^[A-Z]/.test(name) && !fields.includes(name)) return undefined;
      // Only Consul's own node has an id.
      if (value?.Node && value.Address) return { ...value, ID: undefined };
      if (value?.Key) this.#lastIndexes.set(value.Key, Number(value.ModifyIndex.slice(1)));
      return name === "CreateIndex" || name === "ModifyIndex" ? `#${value}` : value;
    });
  }
}
