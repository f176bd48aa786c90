// Builds the narrowest AuthorizationPolicy rules that allow a set of recorded calls.
import type { ConnectionAttributes, RequestAttributes } from "#agent/api/messages/call-record.ts";
import { writtenPrincipal } from "#agent/api/security/unmatchable.ts";
import { ID_SEGMENT } from "#agent/policy/match/path-template.ts";
import { KnownRequest } from "./known-call.ts";
import { type CalledPort, inputOf } from "./replay-access.ts";
import type { ReplayInput } from "./replay-input.ts";

const ANY = "*";

/** By port, then by method. ANY stands for a method or path that is not recorded. */
type Operations = Map<number, Map<string, Set<string>>>;

export class LeastRules {
  /** By the source, as JSON. */
  readonly #sources = new Map<string, Operations>();

  add(connection: ConnectionAttributes, { method = ANY, path = ANY }: RequestAttributes): void {
    const source = JSON.stringify(sourceOf(connection));
    const ports: Operations = this.#sources.get(source) ?? new Map();
    const methods = ports.get(connection.port) ?? new Map<string, Set<string>>();
    const paths = (methods.get(method) ?? new Set()).add(path.replaceAll(ID_SEGMENT, "{*}"));
    this.#sources.set(source, ports.set(connection.port, methods.set(method, paths)));
  }

  /** One rule for each client, in a stable order. */
  get rules(): object[] {
    return sorted(this.#sources).map(([source, ports]) => ({
      from: [{ source: JSON.parse(source) }],
      to: sorted(ports).flatMap(([port, methods]) =>
        operationsOf(methods).map((one) => ({ operation: { ports: [`${port}`], ...one } })),
      ),
    }));
  }
}

/** A rule's `{*}` matches any segment. */
class RuleRequest extends KnownRequest {
  protected override readonly hasRealIds = false;
}

/** All calls that the rule for this call allows. Attributes that the rule does not restrict are unknown. */
export function allowedByRuleFor(
  called: CalledPort,
  { connection, request }: ReplayInput,
): ReplayInput {
  const { method, path } = request?.recorded ?? {};
  const input = inputOf(
    called,
    {
      ...connection,
      source: listedAddress(connection),
      destination: undefined,
      serverName: undefined,
    },
    { method, path: method === undefined || path === ANY ? undefined : path },
  );
  return {
    ...input,
    request: input.request && new RuleRequest(input.request.recorded, input.request.tokenRules),
  };
}

/** A gateway's external clients change, so their addresses are not listed. */
const listedAddress = ({ side, caller, source }: ConnectionAttributes): string | undefined =>
  side === "inbound" && caller === undefined && source ? source : undefined;

function sourceOf(connection: ConnectionAttributes): object {
  const [{ caller }, source] = [connection, listedAddress(connection)];
  if (caller !== undefined) return { principals: [writtenPrincipal(caller)] };
  return { notPrincipals: [ANY], ...(source ? { ipBlocks: [source] } : {}) };
}

const operationsOf = (methods: ReadonlyMap<string, ReadonlySet<string>>): object[] =>
  methods.has(ANY)
    ? [{}]
    : sorted(methods).map(([method, paths]) => ({
        methods: [method],
        ...(paths.has(ANY) ? {} : { paths: [...paths].sort() }),
      }));

const sorted = <K, V>(map: ReadonlyMap<K, V>): [K, V][] =>
  [...map].sort(([a], [b]) => (a < b ? -1 : 1));
