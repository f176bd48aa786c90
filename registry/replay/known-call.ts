// A recorded call as the real matchers see it. A matcher's result counts only if no missing
// attribute could change it.

import type { ConnectionAttributes, RequestAttributes } from "#agent/api/messages/call-record.ts";
import { FORWARDED_FOR } from "#agent/policy/authz/client-address.ts";
import type { Truth } from "#agent/policy/authz/truth.ts";
import type { TokenRule } from "#agent/policy/jwt-rules.ts";
import { ID_SEGMENT, isIdSegment } from "#agent/policy/match/path-template.ts";
import type { OidcPolicy } from "#agent/policy/oidc/policy.ts";
import type { RequestView } from "#agent/policy/request-view.ts";
import { nameBitOf } from "#agent/protocol/http1/head.ts";

export interface KnownConnection extends ConnectionAttributes {
  /** The change may give the client another identity, or none. */
  readonly mayChangeIdentity?: boolean;
}

/** The literal text of a path pattern before its wildcard, and after it. */
export interface PathPattern {
  readonly head: string;
  /** Absent: the pattern has no wildcard that spans segments. */
  readonly tail?: string | undefined;
  readonly ignoresCase?: boolean | undefined;
}

/** No pattern has this character, so only a wildcard matches it. */
const ANY_ID = "\0";

/** Each call is replayed several times in a row. */
let latest = { template: "", path: "" };

function withAnyId(template: string): string {
  if (template !== latest.template)
    latest = { template, path: template.split(ID_SEGMENT).join(ANY_ID) };
  return latest.path;
}

/** As a RequestView, it has no header, query or token. */
export class KnownRequest implements RequestView {
  readonly recorded: RequestAttributes;
  readonly method: string;
  readonly path: string;
  readonly authority: string;
  readonly scheme: string;
  /** True if `path` is the path of every such request. */
  readonly isExact: boolean;
  /** The rules that may find a token in the request, or require a session. */
  readonly tokenRules: readonly (TokenRule | OidcPolicy)[];
  /** False if an id stands for any segment, even a word. */
  protected readonly hasRealIds: boolean = true;
  readonly #firstId: number;
  #segments: readonly string[] | undefined;

  constructor(recorded: RequestAttributes, tokenRules: readonly (TokenRule | OidcPolicy)[] = []) {
    this.recorded = recorded;
    this.method = recorded.method ?? "";
    this.path = withAnyId(recorded.path ?? "/");
    this.authority = recorded.authority ?? "";
    this.scheme = recorded.scheme ?? "";
    this.#firstId = this.path.indexOf(ANY_ID);
    this.isExact = this.path === recorded.path;
    this.tokenRules = tokenRules.filter(
      (rule) =>
        !("from" in rule) ||
        rule.from.some(({ is, name }) =>
          is === "param"
            ? recorded.hasQuery !== false
            : this.#mayHaveSent(is === "cookie" ? is : name),
        ),
    );
  }

  /** The same request with another reading of `path`. */
  withPath(path: string): KnownRequest {
    return new KnownRequest(
      { ...this.recorded, path: path.replaceAll(ANY_ID, ID_SEGMENT) },
      this.tokenRules,
    );
  }

  header(): undefined {
    return undefined;
  }
  foldedValues(): undefined {
    return undefined;
  }
  headerValues(): readonly string[] {
    return [];
  }

  /** Includes the headers that the agent adds before it evaluates policies and routes. */
  mayHaveHeader(name: string): boolean {
    const isWritten = ({ payloadHeader, claimHeaders = [] }: TokenRule | OidcPolicy): boolean =>
      payloadHeader === name || claimHeaders.some(({ header }) => header === name);
    return (
      this.#mayHaveSent(name) || name === "x-forwarded-proto" || this.tokenRules.some(isWritten)
    );
  }

  #mayHaveSent(name: string): boolean {
    return ((this.recorded.nameBits ?? -1) & nameBitOf(name.length, name.charCodeAt(0))) !== 0;
  }

  /**
   * Runs the pattern's real matcher on two paths of the template. The ids of the first match only
   * wildcards. Those of the second are copied from the pattern, so it matches if any path does.
   */
  matchesPath(pattern: PathPattern, matches: (path: string) => boolean): Truth {
    if (this.recorded.path === undefined)
      return (pattern.tail === "" && "/".startsWith(pattern.head)) || "the path";
    if (matches(this.path)) return true;
    // A prefix that ends before the first id is decided.
    if (!pattern.tail && pattern.head.length <= this.#firstId && !pattern.head.includes("{"))
      return false;
    return !this.isExact && matches(this.#closestTo(pattern)) && "an id in the path";
  }

  #closestTo({ head, tail, ignoresCase }: PathPattern): string {
    this.#segments ??= this.path.split("/");
    const [first, last] = [head.split("/"), tail?.split("/") ?? []];
    const offset = this.#segments.length - last.length;
    const closest = this.#segments.map((segment, i) => {
      if (segment !== ANY_ID) return segment;
      const text = (first[i] ?? "") + (last[i - offset] ?? "");
      const isPartial = tail !== undefined && (i === first.length - 1 || i === offset);
      return text !== "" && (isPartial || ignoresCase || !this.hasRealIds || isIdSegment(text))
        ? text
        : segment;
    });
    return closest.join("/");
  }
}

/** The request as a gateway's routes see it: it always has x-forwarded-for. */
export class ForwardedRequest extends KnownRequest {
  override mayHaveHeader(name: string): boolean {
    return name === FORWARDED_FOR || super.mayHaveHeader(name);
  }
}
