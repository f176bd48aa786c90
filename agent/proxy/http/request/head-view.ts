// The current request as policies see it. Fields are decoded from the head lazily.
import type { EndUser } from "../../../policy/end-user.ts";
import type { RequestView } from "../../../policy/request-view.ts";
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
export interface RequestFacts extends Omit<RequestView, "header"> {
  /**
   * Names are in lower case. An absent field has no entry, because JSON would turn its value into
   * null.
   */
  readonly fields: readonly HeaderField[];
}

export interface StoredView extends RequestView {
  facts(): RequestFacts;
}

type MaybeField = readonly [name: string, value: string | undefined];

export function viewOf({
  fields: pairs,
  ...line
}: Omit<RequestFacts, "fields"> & { readonly fields: readonly MaybeField[] }): StoredView {
  const fields = new Map<string, string>();
  for (const [name, value] of pairs) if (value !== undefined) fields.set(name, value);
  return {
    ...line,
    header: (name) => fields.get(name),
    facts: () => ({ ...line, fields: [...fields] }),
  };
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
  const fields = new Map<string, string | undefined>(view.added?.fields);
  for (let i = 0; i < head.fieldCount; i++) {
    const name = head.name(i).toLowerCase();
    if (!fields.has(name)) fields.set(name, head.joined(name));
  }
  const stored = viewOf({ method, path, authority, scheme, user, fields: [...fields] });
  const seen = changed?.(stored);
  if (seen === undefined) return stored;
  const names = [...fields.keys(), ...(seen.addedNames ?? [])];
  const edited = names.map((name) => [name, seen.header(name)] as const);
  return viewOf({ method, path: seen.path, authority, scheme, user, fields: edited });
}
