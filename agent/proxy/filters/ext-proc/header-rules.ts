// The headers that a processor may see and change: Envoy's `forward_rules` and `mutation_rules`.
// The rules for all plug-ins apply as well, in the header map.
import type { ExtProcSettings } from "#agent/contracts/filters/ext-proc.ts";
import { MessageHeaders } from "#agent/plugin/http/message-headers.ts";
import type { HeaderMap } from "#agent/plugin/plugin.ts";
import { RegexBudget, RegexProgram } from "#agent/policy/match/regex-program.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import type { HeaderChange } from "#agent/protocol/ext-proc/processing-response.ts";

const ROUTING = ["host", ":authority", ":method", ":scheme"];
const NAME = /^:?[a-z0-9!#$%&'*+.^_`|~-]+$/;

export class HeaderRules {
  readonly #settings: ExtProcSettings;
  readonly #programs: ReadonlyMap<string, RegexProgram | undefined>;
  readonly #budget = new RegexBudget();

  constructor(settings: ExtProcSettings) {
    this.#settings = settings;
    const patterns = Object.values(settings.names).flat();
    this.#programs = new Map(patterns.map((pattern) => [pattern, RegexProgram.compile(pattern)]));
  }

  /** Returns the fields to send, or undefined if matching their names costs too much. */
  forwarded(headers: HeaderMap | undefined): HeaderField[] | undefined {
    const { forwarded, hidden } = this.#settings.names;
    this.#budget.reset();
    const fields = headers
      ?.entries()
      .filter(
        ([name]) =>
          !this.#matches(hidden, name) &&
          (forwarded.length === 0 || this.#matches(forwarded, name)),
      );
    return this.#budget.isExceeded ? undefined : fields;
  }

  /** Applies the allowed changes. Returns false if one of them is an error. */
  apply(
    changes: readonly HeaderChange[],
    headers: HeaderMap | undefined,
    isReplacement = false,
  ): boolean {
    this.#budget.reset();
    const allowed = changes.filter(
      (change) => this.#allows(change) || (isReplacement && change.name === ":method"),
    );
    if (this.#budget.isExceeded || changes.some(({ name }) => !NAME.test(name))) return false;
    if (allowed.length < changes.length && this.#settings.mutationRules.isDisallowedAnError)
      return false;
    for (const { operation, name, value } of allowed) headers?.[operation](name, value);
    return !(headers instanceof MessageHeaders && headers.isInvalid);
  }

  #allows({ operation, name }: HeaderChange): boolean {
    const { mutationRules: rules, names } = this.#settings;
    const isSystem = name.startsWith(":");
    if (operation !== "set" && (isSystem || name === "host")) return false;
    if (this.#matches(names.immutable, name)) return false;
    if (this.#matches(names.mutable, name)) return true;
    if (rules.disallowsAll || (isSystem && rules.disallowsSystem)) return false;
    return ROUTING.includes(name)
      ? rules.allowsRouting
      : rules.allowsEnvoy || !name.startsWith("x-envoy");
  }

  #matches(patterns: readonly string[], name: string): boolean {
    return patterns.some((pattern) => this.#programs.get(pattern)?.matches(name, this.#budget));
  }
}
