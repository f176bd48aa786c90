// The current request as policies see it. Fields are decoded from the head lazily.
import type { EndUser } from "../../../policy/end-user.ts";
import { type HeaderReader, headerReader, type RequestView } from "../../../policy/request-view.ts";
import type { HeaderField } from "../../../policy/routing.ts";
import type { RequestHead } from "../../../protocol/http1/head.ts";

/** Fields that the agent writes into a request. Policies see them as the app will. */
export interface AddedFields {
  /** Names are in lower case. */
  readonly fields: readonly HeaderField[];
  /** The same fields in wire format, each with its CRLF. */
  readonly bytes: Uint8Array;
}

export class HeadView implements RequestView {
  readonly head: RequestHead;
  #user: EndUser | undefined;
  #added: AddedFields | undefined;

  constructor(head: RequestHead) {
    this.head = head;
  }

  get method(): string {
    return this.head.method;
  }
  get path(): string {
    return this.head.target;
  }
  get authority(): string {
    return this.head.authority;
  }
  get scheme(): string {
    return this.head.scheme;
  }
  get user(): EndUser | undefined {
    return this.#user;
  }
  get added(): AddedFields | undefined {
    return this.#added;
  }
  header(lowerCaseName: string): string | undefined {
    const added = this.#added?.fields.find(([name]) => name === lowerCaseName);
    return added?.[1] ?? this.head.joined(lowerCaseName);
  }
  headerValues(lowerCaseName: string): readonly string[] {
    const added = this.#added?.fields.find(([name]) => name === lowerCaseName);
    return added === undefined ? this.head.values(lowerCaseName) : [added[1]];
  }

  /**
   * Sets the request's end user and added fields. Must be called for every request, because the
   * view is shared.
   */
  setUser(user: EndUser | undefined, added: AddedFields | undefined): void {
    this.#user = user;
    this.#added = added;
  }
}

/** A request as JSON. */
export interface RequestFacts extends Omit<RequestView, keyof HeaderReader> {
  /** One entry for each field line. Names are in lower case. */
  readonly fields: readonly HeaderField[];
}

export interface StoredView extends RequestView {
  facts(): RequestFacts;
}

export function viewOf(facts: RequestFacts): StoredView {
  const { fields, ...line } = facts;
  return { ...line, ...headerReader(fields), facts: () => facts };
}

/**
 * Copies the view, so that later policies can authorize a request again after it became a tunnel.
 * `changed` applies the filters' mutations.
 */
export function storedView(
  view: HeadView,
  changed?: (request: RequestView) => RequestView,
): StoredView {
  const { head, method, path, authority, scheme, user } = view;
  const names = (view.added?.fields ?? []).map(([name]) => name);
  for (let i = 0; i < head.fieldCount; i++) names.push(head.name(i).toLowerCase());
  const stored = viewOf({ method, path, authority, scheme, user, fields: fieldsOf(view, names) });
  const seen = changed?.(stored);
  if (seen === undefined) return stored;
  const fields = fieldsOf(seen, [...names, ...(seen.addedNames ?? [])]);
  return viewOf({ method, path: seen.path, authority, scheme, user, fields });
}

const fieldsOf = (request: HeaderReader, names: readonly string[]): HeaderField[] =>
  [...new Set(names)].flatMap((name) =>
    request.headerValues(name).map((value): HeaderField => [name, value]),
  );
