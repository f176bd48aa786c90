// Builds the narrowest AuthorizationPolicy rules that allow a set of recorded calls.
import type {
  ConnectionAttributes,
  RequestAttributes,
} from "../../agent/api/telemetry/recorded-calls.ts";
import { principalOf } from "../../agent/policy/authz/identity-parts.ts";
import { ID_SEGMENT } from "../../agent/policy/match/path-template.ts";

/** A method with more paths is allowed on every path. */
const PATHS_MAX = 64;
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

/** A gateway's external clients change, so their addresses are not listed. */
function sourceOf({ side, caller, source }: ConnectionAttributes): object {
  if (caller !== undefined) return { principals: [principalOf(caller)] };
  return { notPrincipals: [ANY], ...(side === "inbound" && source ? { ipBlocks: [source] } : {}) };
}

const operationsOf = (methods: ReadonlyMap<string, ReadonlySet<string>>): object[] =>
  methods.has(ANY)
    ? [{}]
    : sorted(methods).map(([method, paths]) => ({
        methods: [method],
        ...(paths.has(ANY) || paths.size > PATHS_MAX ? {} : { paths: [...paths].sort() }),
      }));

const sorted = <K, V>(map: ReadonlyMap<K, V>): [K, V][] =>
  [...map].sort(([a], [b]) => (a < b ? -1 : 1));
