// Indexes Consul's config entries by kind and name.
// https://developer.hashicorp.com/consul/docs/fundamentals/config-entry

import type { Advice, Loss } from "#cli/import/losses.ts";
import { Fields } from "./fields.ts";
import type { ConsulInput } from "./input.ts";

const SITES: Advice = [
  "refuses",
  "peers and partitions are not imported",
  "join their hosts to this mesh, and write policies for their service accounts",
];
const OWN_API: Advice = [
  "differs",
  "global rate limits are not imported",
  "keep the entry while Consul runs; write a RateLimit for services",
];
const NOT_TRANSLATED = new Map([
  ["exported-services", SITES],
  ["sameness-group", SITES],
  ["control-plane-request-limit", OWN_API],
  ["rate-limit", OWN_API],
]);
const TRANSLATED = [
  "service-defaults",
  "proxy-defaults",
  "mesh",
  "service-router",
  "service-splitter",
  "service-resolver",
  "service-intentions",
  "jwt-provider",
  "ingress-gateway",
  "terminating-gateway",
  "api-gateway",
  "http-route",
  "tcp-route",
  "inline-certificate",
  "file-system-certificate",
] as const;
/** Consul cannot list its kinds, so the import requests each of these. */
export const KINDS: readonly string[] = [...TRANSLATED, ...NOT_TRANSLATED.keys()];

/** Consul fills in these names. */
const ONLY_NAMES = new Map([
  ["mesh", "mesh"],
  ["proxy-defaults", "global"],
]);

type Kind = (typeof TRANSLATED)[number];

export class Entries {
  /** Intentions in the form before Consul 1.9. */
  readonly legacy: Fields[] = [];
  /** service-intentions of the namespace `*`. */
  readonly ofAllNamespaces: Fields[] = [];
  readonly #byKind = new Map<string, Map<string, Fields>>();
  readonly #all: Fields[] = [];
  readonly #namespace: string;
  readonly #partition: string;

  constructor({ entries, namespace, partition }: ConsulInput, losses: Loss[]) {
    this.#namespace = namespace || "default";
    this.#partition = partition || "default";
    for (const { value, location } of entries) {
      const entry = new Fields(value, { location, entry: "", losses });
      this.#all.push(entry);
      entry.skip("CreateIndex", "ModifyIndex", "Hash", "Status");
      if (entry.has("Kind") || !entry.has("DestinationName")) this.#add(entry);
      else {
        entry.origin.entry = `intention/${entry.text("SourceName")}=>${entry.text("DestinationName")}`;
        this.legacy.push(entry);
      }
    }
  }

  /** Sorted by name, so that the order of the input does not change the output. */
  of(kind: Kind): readonly (readonly [name: string, entry: Fields])[] {
    return [...(this.#byKind.get(kind) ?? [])].sort(([a], [b]) => (a < b ? -1 : 1));
  }

  find(kind: Kind, name: string): Fields | undefined {
    return this.#byKind.get(kind)?.get(name);
  }

  /**
   * Whether these are the imported namespace and partition. An empty value means the entry's own.
   */
  isHere(namespace: string, partition: string): boolean {
    return ["", this.#namespace].includes(namespace) && ["", this.#partition].includes(partition);
  }

  /** Whether a reference points to the imported namespace and partition, and to no peer. */
  isLocal(reference: Fields): boolean {
    const isHere = this.isHere(reference.text("Namespace"), reference.text("Partition"));
    const others = [reference.text("Peer"), reference.text("SamenessGroup")];
    return isHere && others.every((one) => one === "");
  }

  loseRest(): void {
    for (const entry of this.#all) entry.loseRest();
  }

  #add(entry: Fields): void {
    const kind = entry.text("Kind");
    if (kind === "")
      entry.fail("Kind", "is missing", "give only config entries and intentions, no other files");
    const name = entry.text("Name") || (ONLY_NAMES.get(kind) ?? "");
    entry.origin.entry = `${kind}/${name}`;
    const [namespace, partition] = [entry.text("Namespace"), entry.text("Partition")];
    // These kinds live in the namespace `default`, and apply to all namespaces.
    const isGlobal = ["proxy-defaults", "mesh", "jwt-provider"].includes(kind);
    if (!TRANSLATED.some((one) => one === kind))
      entry.lose("", NOT_TRANSLATED.get(kind) ?? UNKNOWN_KIND);
    else if (name === "") entry.fail("Name", "is missing");
    else if (kind === "service-intentions" && namespace === "*" && this.isHere("", partition))
      this.ofAllNamespaces.push(entry);
    else if (!this.isHere(isGlobal ? "" : namespace, partition)) entry.lose("", ELSEWHERE);
    else this.#index(kind, name, entry);
  }

  #index(kind: string, name: string, entry: Fields): void {
    const known = this.#byKind.get(kind) ?? new Map<string, Fields>();
    const first = known.get(name)?.origin;
    if (first !== undefined)
      entry.fail("", `is also in ${first.location ?? "Consul"}`, "keep the one that Consul holds");
    this.#byKind.set(kind, known.set(name, entry));
  }
}

const UNKNOWN_KIND: Advice = [
  "opens",
  "the import does not know this kind, which may restrict calls",
  "check the spelling of Kind, or translate the entry by hand",
];
export const ELSEWHERE: Advice = [
  "opens",
  "the entry belongs to another namespace or partition, whose services get no policy",
  "import it separately, with CONSUL_NAMESPACE or CONSUL_PARTITION and another --namespace",
];
