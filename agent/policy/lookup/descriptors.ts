// The compiled `external` part of a RateLimit, and the descriptors that it derives from a request.
import { unreachable } from "#agent/base/assert.ts";
import type { ConditionMatch, OperationMatch } from "#agent/policy/authorization-rules.ts";
import type { AuthzInput } from "#agent/policy/authz/attributes.ts";
import { matchesOperations } from "#agent/policy/authz/authorize.ts";
import { clientAddress } from "#agent/policy/authz/client-address.ts";
import type { RequestView } from "#agent/policy/request-view.ts";
import { claimText, meetsConditions } from "./rate-limits.ts";

/** Keeps a check below gRPC's limit of 4 MiB. A client must not be able to make its check fail. */
const VALUE_CHARS_MAX = 2_048;

export type DescriptorEntry = { readonly key: string } & (
  | { readonly is: "value"; readonly value: string }
  /** In lower case. */
  | { readonly is: "header"; readonly name: string }
  | { readonly is: "claim"; readonly path: readonly string[] }
  | { readonly is: "address" }
  | { readonly is: "identity" }
);

export interface ExternalRateLimit {
  /** `NAMESPACE/NAME` of the RateLimit. */
  readonly name: string;
  readonly provider: {
    readonly name: string;
    /** Absent: the provider or its service is missing, and every check fails. */
    readonly service?: { readonly host: string; readonly port: number };
    readonly timeoutMs: number;
    readonly failsOpen: boolean;
  };
  readonly domain: string;
  readonly descriptors: readonly {
    readonly to: readonly OperationMatch[];
    readonly when?: readonly ConditionMatch[];
    readonly entries: readonly DescriptorEntry[];
  }[];
  /** App ports of rate limit and ext_authz providers. */
  readonly exemptPorts: readonly number[];
  readonly isDryRun: boolean;
  readonly hasResponseHeaders: boolean;
}

type Input = AuthzInput & { readonly request: RequestView };
type Descriptor = (readonly [key: string, value: string])[];

/**
 * Apps differ in which line of a repeated header they read. So its first and its last
 * line each yield a descriptor. The values can hold secrets, and must not be logged.
 */
export function descriptorsOf({ descriptors }: ExternalRateLimit, input: Input): Descriptor[] {
  return descriptors.flatMap(({ to, when, entries }) => {
    if (when && !meetsConditions(when, input)) return [];
    if (!matchesOperations(to, input.caller, input.destination, input.request)) return [];
    const lists = entries.map((entry) => valuesOf(entry, input));
    if (lists.some(([first]) => first === undefined)) return [];
    const lines = lists.some((values) => values[0] !== values.at(-1)) ? [0, -1] : [0];
    return lines.map((line) =>
      entries.map(
        ({ key }, i) => [key, (lists[i]?.at(line) ?? "").slice(0, VALUE_CHARS_MAX)] as const,
      ),
    );
  });
}

const PSEUDO_HEADERS = new Map<string, "path" | "method" | "authority" | "scheme">([
  [":path", "path"],
  [":method", "method"],
  [":authority", "authority"],
  [":scheme", "scheme"],
]);

function valuesOf(entry: DescriptorEntry, input: Input): readonly (string | undefined)[] {
  const { request, caller } = input;
  switch (entry.is) {
    case "value":
      return [entry.value];
    case "header": {
      const part = PSEUDO_HEADERS.get(entry.name);
      return part === undefined
        ? (request.foldedValues(entry.name) ?? request.headerValues(entry.name))
        : [request[part]];
    }
    case "claim":
      return [claimText(request.user, entry.path)];
    case "address":
      return [clientAddress(input)];
    case "identity":
      return [caller.identity];
    default:
      return unreachable(entry);
  }
}
