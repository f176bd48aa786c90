// Translates jwt-provider entries into RequestAuthentication rules, and the JWT requirements of
// intentions into conditions on claims.
// https://developer.hashicorp.com/consul/docs/reference/config-entry/jwt-provider

import type { Fields } from "./consul/fields.ts";
import { type Draft, durationText, filled } from "./draft.ts";
import { type Advice, NO_ACTION } from "./losses.ts";
import type { Condition, RequestSet } from "./request-sets.ts";

/** Policies split these claims into words, and Consul compares the whole text. */
const SPLIT_CLAIMS = ["scope", "permission"];

interface Provider {
  readonly entry: Fields;
  readonly issuer: string;
  /** Undefined if its keys cannot be imported. */
  readonly rule: object | undefined;
}

export class Tokens {
  readonly #providers = new Map<string, Provider>();
  readonly #used = new Map<string, Set<Provider>>();
  readonly #draft: Draft;

  constructor(draft: Draft) {
    this.#draft = draft;
    for (const [name, entry] of draft.entries.of("jwt-provider"))
      this.#providers.set(name, { entry, issuer: entry.text("Issuer"), rule: ruleOf(entry) });
  }

  /** One set for each usable provider. Undefined if the requirement is empty. */
  required(service: string, requirement: Fields): readonly RequestSet[] | undefined {
    const references = requirement.children("Providers");
    if (references.length === 0) return requirement.hasUnknown() ? [] : undefined;
    const sets = references.flatMap((reference) => {
      const provider = this.#providers.get(reference.text("Name"));
      const claims = reference.children("VerifyClaims").map(claimOf);
      const used = this.#used.get(service) ?? new Set();
      const why = whyUnusable(provider, used, claims);
      if (provider === undefined || why !== undefined) {
        const next = "write a RequestAuthentication and an ALLOW rule by hand";
        reference.report("", ["refuses", `these tokens admit no request: ${why}`, next]);
        return [];
      }
      this.#used.set(service, used.add(provider));
      const issuer = { key: "request.auth.claims[iss]", patterns: [provider.issuer] };
      return [[issuer, ...claims.flatMap((one) => one ?? [])]];
    });
    return requirement.hasUnknown() ? [] : sets;
  }

  /** Call after all requirements were read. */
  write(): void {
    for (const [service, providers] of this.#used)
      this.#draft.add("RequestAuthentication", this.#draft.titleOf(service), {
        targetRefs: [{ kind: "Service", name: this.#draft.nameOf(service) }],
        jwtRules: [...providers].map(({ rule }) => rule),
      });
    const used = new Set([...this.#used.values()].flatMap((some) => [...some]));
    for (const provider of this.#providers.values())
      if (!used.has(provider)) provider.entry.report("", UNUSED);
  }
}

const UNUSED: Advice = ["unused", "no imported policy uses this provider", NO_ACTION];

function whyUnusable(
  provider: Provider | undefined,
  used: ReadonlySet<Provider>,
  claims: readonly (Condition | undefined)[],
): string | undefined {
  if (provider === undefined) return "the input has no such jwt-provider";
  if (provider.rule === undefined) return "the jwt-provider cannot be imported";
  if (!isPlain(provider.issuer)) return "the jwt-provider needs an Issuer without `*`";
  if ([...used].some((other) => other !== provider && other.issuer === provider.issuer))
    return "policies identify a provider by its issuer, and another provider has the same issuer";
  return claims.includes(undefined) ? "policies cannot compare a claim as Consul does" : undefined;
}

const isPlain = (text: string): boolean => text !== "" && !text.includes("*");

function claimOf(claim: Fields): Condition | undefined {
  const [path, value] = [claim.texts("Path"), claim.text("Value")];
  const isNamed = path.length > 0 && path.every((part) => /^[^[\]]+$/.test(part));
  if (!isNamed || !isPlain(value) || SPLIT_CLAIMS.includes(path.join("."))) return undefined;
  return { key: `request.auth.claims[${path.join("][")}]`, patterns: [value] };
}

function ruleOf(entry: Fields): object | undefined {
  const keys = entry.child("JSONWebKeySet");
  const [local, remote] = [keys.child("Local"), keys.child("Remote")];
  const locations = entry.children("Locations");
  const namesIn = (kind: string): string[] | undefined =>
    filled(locations.map((one) => one.child(kind).text("Name")).filter(Boolean));
  const headers = locations.map((one) => one.child("Header")).filter((one) => one.has("Name"));
  remote.skip("UseSNI");
  const rule = {
    issuer: entry.text("Issuer"),
    audiences: filled(entry.texts("Audiences")),
    jwks: Buffer.from(local.text("JWKS"), "base64").toString("utf8") || undefined,
    jwksUri: remote.text("URI") || undefined,
    timeout: durationText(remote.number("RequestTimeoutMs")),
    fromHeaders: filled(
      headers.map((one) => ({
        name: one.text("Name"),
        prefix: one.text("ValuePrefix") || undefined,
      })),
    ),
    fromParams: namesIn("QueryParam"),
    fromCookies: namesIn("Cookie"),
    forwardOriginalToken: headers.filter((one) => one.flag("Forward")).length > 0 || undefined,
    outputPayloadToHeader: entry.child("Forwarding").text("HeaderName") || undefined,
  };
  if (local.has("Filename"))
    local.lose("Filename", [
      "refuses",
      "the keys are in a file on the sidecars' hosts",
      "put the file's content into Local.JWKS in base64, and import again",
    ]);
  return (rule.jwks ?? rule.jwksUri) === undefined || entry.hasUnknown() ? undefined : rule;
}
