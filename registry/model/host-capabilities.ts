// What each host can enforce, as its agent last said, and what it is therefore sent: the document itself, or its closed form in fields
// that it knows (docs/decisions/0040-closed-forms.md). A form is made once for all hosts that know the same.
import { canonicalJson, titleOf } from "../../agent/api/resource.ts";
import type { ResourceDocument } from "../../agent/api/schema/document.ts";
import type { ConfigUnit, FailClosedResource, UnitBody } from "../../agent/api/session/session.ts";
import { sha256Hex } from "../../agent/pki/sha256.ts";
import { failClosedForm } from "../../agent/policy/fail-closed/closed-form.ts";
import { Capabilities } from "../../agent/policy/fail-closed/document-reader.ts";
import { ENFORCED_BY_ALL } from "../../agent/policy/fail-closed/enforced-fields.ts";

/** What a host is sent in place of a document that it knows only in part. */
export interface FailClosedUnit {
  /** Undefined: the document guards nothing, and the host is not sent it. */
  readonly sent: { readonly unit: ConfigUnit; readonly resource: ResourceDocument } | undefined;
  readonly part: FailClosedResource;
}

interface CapabilityGroup {
  readonly key: string;
  readonly capabilities: Capabilities;
  /** `APIVERSION/KIND` that its agents say they run. */
  readonly kinds: ReadonlySet<string>;
  readonly hosts: Set<string>;
}

export class HostCapabilities {
  readonly #byHost = new Map<string, CapabilityGroup>();
  readonly #byKey = new Map<string, CapabilityGroup>();
  /** Of hosts that were not heard yet: what every agent enforces. */
  readonly #baseline = new Capabilities(ENFORCED_BY_ALL);
  /** Keyed by units, which stay the same from one version to the next. */
  readonly #forms = new WeakMap<Capabilities, WeakMap<ConfigUnit, FailClosedUnit | "whole">>();

  /** `runs`: of the agent's hello. Without `mayBeNew` what no host has said yet is ignored, and the host keeps what it said before. */
  record(host: string, runs: readonly string[], mayBeNew: () => boolean = () => true): void {
    const key = sha256Hex(runs.join("\n"));
    if (!this.#byKey.has(key) && !mayBeNew()) return;
    const known = this.#byKey.get(key) ?? {
      key,
      capabilities: new Capabilities(withBaseline(runs)),
      kinds: new Set(runs),
      hosts: new Set<string>(),
    };
    this.forget(host);
    known.hosts.add(host);
    this.#byKey.set(key, known);
    this.#byHost.set(host, known);
  }

  forget(host: string): void {
    const known = this.#byHost.get(host);
    if (known === undefined) return;
    this.#byHost.delete(host);
    known.hosts.delete(host);
    if (known.hosts.size === 0) this.#byKey.delete(known.key);
  }

  /** Hosts whose agents say that they do not run this `APIVERSION/KIND`. */
  without(kind: string): string[] {
    return [...this.#byKey.values()].flatMap(({ kinds, hosts }) =>
      kinds.has(kind) ? [] : [...hosts],
    );
  }

  capabilitiesOf(host: string): Capabilities {
    return this.#byHost.get(host)?.capabilities ?? this.#baseline;
  }

  /** Undefined: hosts of this vocabulary enforce the document as it is. */
  failClosedUnit(
    unit: ConfigUnit,
    resource: ResourceDocument,
    capabilities: Capabilities,
  ): FailClosedUnit | undefined {
    const forms =
      this.#forms.get(capabilities) ?? new WeakMap<ConfigUnit, FailClosedUnit | "whole">();
    this.#forms.set(capabilities, forms);
    const known = forms.get(unit) ?? makeForm(resource, capabilities);
    forms.set(unit, known);
    return known === "whole" ? undefined : known;
  }

  /** Paths of the document that some hosts cannot enforce, with these hosts; without those that do not run its kind at all. */
  unableTo(document: ResourceDocument): Map<string, string[]> {
    const found = new Map<string, string[]>();
    for (const { kinds, capabilities, hosts } of this.#byKey.values()) {
      if (!kinds.has(`${document.apiVersion}/${document.kind}`)) continue;
      for (const path of failClosedForm(document, capabilities).unknown)
        found.set(path, [...(found.get(path) ?? []), ...hosts]);
    }
    return found;
  }
}

const isKind = (entry: string): boolean => entry.includes("/");

/** An agent that names no field of a kind is 0.1.0, or says less than every agent can. Its word changes what it is sent, and what the
 *  operator is told; it cannot keep a policy from others. */
function withBaseline(runs: readonly string[]): string[] {
  const kindOf = (field: string): string => field.split(".", 1)[0] ?? "";
  const kindsWithFields = new Set(runs.filter((entry) => !isKind(entry)).map(kindOf));
  return [
    ...runs,
    ...ENFORCED_BY_ALL.filter((entry) => isKind(entry) || !kindsWithFields.has(kindOf(entry))),
  ];
}

function makeForm(
  resource: ResourceDocument,
  capabilities: Capabilities,
): FailClosedUnit | "whole" {
  const { document, unknown } = failClosedForm(resource, capabilities);
  if (unknown.length === 0) return "whole";
  const part = { document: titleOf(resource), unknown };
  if (document === undefined) return { sent: undefined, part };
  const body = canonicalJson({ is: "resource", resource: document } satisfies UnitBody);
  return { sent: { unit: { hash: sha256Hex(body), body }, resource: document }, part };
}
