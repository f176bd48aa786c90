// API types and checks of join rules. A rule admits machines by their evidence, and is otherwise a
// group token (docs/tasks/join-rules.md).
import type { JoinMethod } from "#agent/api/session/attestation.ts";
import { type BoundClaims, isPipelineIssuer, ownerProblem } from "./pipelines.ts";

export const GOOGLE_ISSUER = "https://accounts.google.com";

/** Which machines a rule admits. */
export interface MachineSelector {
  readonly method: JoinMethod;
  /** The evidence must match one value of every claim. A value may start or end with `*`. */
  readonly claims: BoundClaims;
  /** Exactly as in the tokens' `iss`. Default for `gcp`: Google's. */
  readonly issuer?: string | undefined;
  /** The CAs of the machines' certificates, or of the issuer's own. PEM, or OpenSSH's public keys. */
  readonly ca?: string | undefined;
  /** The claim that names the owner of the machines. Default: `sub`. */
  readonly accountClaim?: string | undefined;
  /** The claim that differs for each machine. Default: `sub`. */
  readonly machineClaim?: string | undefined;
}

export interface JoinRule extends MachineSelector {
  readonly name: string;
}

export interface JoinRuleView extends JoinRule {
  readonly names: string;
  readonly group: {
    readonly name: string;
    readonly hosts: number;
    readonly hostsMax: number;
    readonly from?: readonly string[] | undefined;
  };
  readonly serviceAccounts: readonly string[];
  readonly labels?: { readonly [name: string]: string } | undefined;
  readonly removeAfterMs?: number | undefined;
  readonly createdBy: string;
}

export interface MachineView {
  readonly id: string;
  /** Its latest name. */
  readonly host: string;
  /** `bound`: it is no member, and can join only with its former key. `left`: it needs no key. */
  readonly state: "member" | "bound" | "left" | "blocked";
  readonly evidence: string;
}

export const isMachineId = (text: string): boolean => /^[a-z0-9]+:[\w.:-]{1,200}$/.test(text);

const OPTIONAL_FIELDS = ["issuer", "ca", "accountClaim", "machineClaim"] as const;
type Field = (typeof OPTIONAL_FIELDS)[number];

interface MethodInfo {
  /** Absent: any claim of the token. */
  readonly claims?: readonly string[];
  /** A rule must bind these without a `*`, because strangers have valid evidence too. */
  readonly exact: readonly string[];
  readonly required: readonly Field[];
  readonly optional: readonly Field[];
}

const METHODS: Readonly<Record<JoinMethod, MethodInfo>> = {
  // Whoever may assume a role chooses the session's name, which holds the instance's id.
  aws: {
    claims: ["account", "role", "instance"],
    exact: ["account", "role"],
    required: [],
    optional: [],
  },
  "aws-web-identity": {
    claims: ["account", "role", "instance", "region", "vpc"],
    exact: ["account"],
    required: ["issuer"],
    optional: ["ca"],
  },
  gcp: {
    claims: ["project", "zone", "instance", "name", "email"],
    exact: ["project"],
    required: [],
    optional: ["issuer", "ca"],
  },
  oidc: { exact: [], required: ["issuer"], optional: ["ca", "accountClaim", "machineClaim"] },
  tpm: { claims: ["key", "serial"], exact: [], required: [], optional: ["ca"] },
  x509: { claims: ["name", "organization", "unit"], exact: [], required: ["ca"], optional: [] },
  ssh: { claims: ["name", "id"], exact: [], required: ["ca"], optional: [] },
};
/** Every customer of an issuer can get the same value of these. */
const SHARED_CLAIMS = ["iss", "aud", "exp", "iat", "nbf", "nonce", "scope", "email_verified"];

type SelectorProblem = readonly [field: Field | "claims", reason: string];

/** Finds a field that the method would ignore, or a selector that would admit strangers' machines. */
export function selectorProblem(selector: MachineSelector): SelectorProblem | undefined {
  const { method, claims } = selector;
  const { claims: known, required, optional } = METHODS[method];
  for (const field of OPTIONAL_FIELDS) {
    const isGiven = selector[field] !== undefined;
    if (!isGiven && required.includes(field)) return [field, `is required for ${method}`];
    if (isGiven && ![...required, ...optional].includes(field))
      return [field, `has no effect for ${method}: leave it out`];
  }
  const unknown = Object.keys(claims).find((name) => known?.includes(name) === false);
  if (unknown !== undefined)
    return ["claims", `have ${unknown}, which ${method} lacks: use ${known?.join(", ")}`];
  const loose = exactClaimsOf(selector).find(
    (name) => !Object.hasOwn(claims, name) || claims[name]?.some((value) => value.includes("*")),
  );
  if (loose !== undefined) {
    const other = method === "oidc" ? ", or name your account's claim with --account-claim" : "";
    return [
      "claims",
      `would admit other people's machines: add --claim ${loose}=VALUE without a *${other}`,
    ];
  }
  if (method === "tpm" && "serial" in claims && selector.ca === undefined)
    return ["ca", "is required for the claim serial, because anyone can invent a serial number"];
  return method === "oidc" ? issuerProblem(selector) : spellingProblem(selector);
}

function spellingProblem({ method, claims }: MachineSelector): SelectorProblem | undefined {
  if (claims["role"]?.some((value) => /[:/]/.test(value)))
    return ["claims", "would never match: write only the role's name, without its ARN or path"];
  return method === "tpm" && /[A-Z:]/.test(Object.values(claims).join())
    ? ["claims", "would never match: write the digits in lower case, without colons"]
    : undefined;
}

function exactClaimsOf({ method, claims, accountClaim = "sub" }: MachineSelector) {
  if (method === "oidc") return [accountClaim];
  // A vendor's CA also certifies the TPMs of its other customers.
  if (method === "tpm") return "serial" in claims && !("key" in claims) ? ["serial"] : ["key"];
  return METHODS[method].exact;
}

function issuerProblem(selector: MachineSelector): SelectorProblem | undefined {
  const { issuer = "", claims, accountClaim = "" } = selector;
  if (issuer === GOOGLE_ISSUER) return ["issuer", "is Google's: use the method gcp"];
  if (SHARED_CLAIMS.includes(accountClaim))
    return ["accountClaim", "does not tell accounts apart: name another claim"];
  const reason = isPipelineIssuer(issuer) ? ownerProblem({ issuer, claims }) : undefined;
  return reason === undefined ? undefined : ["claims", reason];
}

/** The first claim that the evidence does not match. */
export const unmatchedClaim = (
  claims: BoundClaims,
  valuesOf: (claim: string) => readonly string[],
): string | undefined =>
  Object.entries(claims).find(
    ([name, patterns]) =>
      !valuesOf(name).some((value) => patterns.some((pattern) => matches(pattern, value))),
  )?.[0];

function matches(pattern: string, value: string): boolean {
  if (pattern.startsWith("*")) return value.endsWith(pattern.slice(1));
  return pattern.endsWith("*") ? value.startsWith(pattern.slice(0, -1)) : value === pattern;
}
