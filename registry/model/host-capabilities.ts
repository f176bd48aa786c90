// Tracks the capabilities that each host's agent last reported. A host receives either a document
// itself, or its fail-closed form in the fields that the host supports (ADR 40). Each form is
// computed once for all hosts with the same capabilities.
import { newFieldsIn } from "#agent/api/new-fields.ts";
import { canonicalJson, titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { ConfigUnit, FailClosedResource, UnitBody } from "#agent/api/session/session.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { type FailClosedForm, failClosedForm } from "#agent/policy/fail-closed/closed-form.ts";
import { Capabilities, OWN_CAPABILITIES } from "#agent/policy/fail-closed/document-reader.ts";
import {
  FIELD_SETS,
  FIELDS,
  PREVIOUS_FIELD_SET,
} from "#agent/policy/fail-closed/enforced-fields.ts";

/** The replacement for a document that a host supports only in part. */
export interface FailClosedUnit {
  /** Undefined: the document restricts nothing, so the host does not receive it. */
  readonly sent: { readonly unit: ConfigUnit; readonly resource: ResourceDocument } | undefined;
  readonly part: FailClosedResource;
}

interface CapabilityGroup {
  readonly key: string;
  readonly announced: readonly string[];
  readonly capabilities: Capabilities;
  /** The `APIVERSION/KIND` values that these agents support. */
  readonly kinds: ReadonlySet<string>;
  readonly hosts: Set<string>;
}

export class HostCapabilities {
  readonly #byHost = new Map<string, CapabilityGroup>();
  readonly #byKey = new Map<string, CapabilityGroup>();
  /** Keyed by config unit, which is stable from one version to the next. */
  readonly #forms = new WeakMap<Capabilities, WeakMap<ConfigUnit, FailClosedUnit | "whole">>();

  /**
   * Records the capabilities from an agent's hello. If `mayBeNew` returns false, a set that no host
   * has reported yet is ignored, and the host retains its previous one.
   */
  record(host: string, announced: readonly string[], mayBeNew: () => boolean = () => true): void {
    if (this.#byKey.has(keyOf(announced)) || mayBeNew()) this.recordAll([host], announced);
  }

  recordAll(hosts: readonly string[], announced: readonly string[]): void {
    const key = keyOf(announced);
    const known = this.#byKey.get(key) ?? {
      key,
      announced,
      capabilities: new Capabilities(withKnownFields(announced)),
      kinds: new Set(announced),
      hosts: new Set<string>(),
    };
    for (const host of hosts) {
      this.forget(host);
      known.hosts.add(host);
      this.#byKey.set(key, known);
      this.#byHost.set(host, known);
    }
  }

  /** Each distinct announcement, with its hosts. */
  get builds(): Pick<CapabilityGroup, "announced" | "hosts">[] {
    return [...this.#byKey.values()];
  }

  get inUse(): Capabilities[] {
    return [OWN_CAPABILITIES, ...this.#byKey.values().map(({ capabilities }) => capabilities)];
  }

  has(host: string): boolean {
    return this.#byHost.has(host);
  }

  forget(host: string): void {
    const known = this.#byHost.get(host);
    if (known === undefined) return;
    this.#byHost.delete(host);
    known.hosts.delete(host);
    if (known.hosts.size === 0) this.#byKey.delete(known.key);
  }

  /** The hosts whose agents do not support this `APIVERSION/KIND`. */
  without(kind: string): string[] {
    return [...this.#byKey.values()].flatMap(({ kinds, hosts }) =>
      kinds.has(kind) ? [] : [...hosts],
    );
  }

  /** A host that has not reported yet counts as running this build. */
  capabilitiesOf(host: string): Capabilities {
    return this.#byHost.get(host)?.capabilities ?? OWN_CAPABILITIES;
  }

  /**
   * The fail-closed form of a document. Undefined: hosts with these capabilities enforce it as it
   * is.
   */
  failClosedUnit(
    unit: ConfigUnit,
    resource: ResourceDocument,
    capabilities: Capabilities,
  ): FailClosedUnit | undefined {
    const forms = this.#forms.getOrInsertComputed(capabilities, () => new WeakMap());
    const known = forms.getOrInsertComputed(unit, () => makeForm(resource, capabilities));
    return known === "whole" ? undefined : known;
  }

  /**
   * The document's paths that some hosts cannot enforce, each with those hosts. Excludes hosts that
   * do not support its kind at all.
   */
  unableTo(document: ResourceDocument): Map<string, string[]> {
    const found = new Map<string, string[]>();
    for (const { kinds, capabilities, hosts } of this.#byKey.values()) {
      if (!kinds.has(`${document.apiVersion}/${document.kind}`)) continue;
      for (const path of formFor(document, capabilities).unknown)
        found.set(path, [...(found.get(path) ?? []), ...hosts]);
    }
    return found;
  }
}

const keyOf = (announced: readonly string[]): string => sha256Hex(announced.join("\n"));

/** An announcement without known fields gets those that every supported agent has. */
function withKnownFields(announced: readonly string[]): readonly string[] {
  const isKnown = (entry: string): boolean => FIELD_SETS.has(entry) || FIELDS.has(entry);
  return announced.some(isKnown) ? announced : [...announced, PREVIOUS_FIELD_SET];
}

/** Also lists the new fields inside a value that is announced as a whole. An older agent ignores those. */
function formFor(resource: ResourceDocument, capabilities: Capabilities): FailClosedForm {
  const form = failClosedForm(resource, capabilities);
  if (!capabilities.isPreviousRelease || form.unknown.length > 0) return form;
  return { ...form, unknown: newFieldsIn(resource) };
}

function makeForm(
  resource: ResourceDocument,
  capabilities: Capabilities,
): FailClosedUnit | "whole" {
  const { document, unknown } = formFor(resource, capabilities);
  if (unknown.length === 0) return "whole";
  const part = { document: titleOf(resource), unknown };
  if (document === undefined) return { sent: undefined, part };
  const body = canonicalJson({ is: "resource", resource: document } satisfies UnitBody);
  return { sent: { unit: { hash: sha256Hex(body), body }, resource: document }, part };
}
