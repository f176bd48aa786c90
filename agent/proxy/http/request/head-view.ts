// What policy may ask about the request at hand: decoded from its head, field by field, only when asked.
import type { EndUser } from "../../../policy/end-user.ts";
import type { RequestView } from "../../../policy/request-view.ts";
import type { HeaderField } from "../../../policy/routing.ts";
import type { RequestHead } from "../../../protocol/http1/head.ts";

/** Fields that the agent writes into a request. Policies see them as the app will. */
export interface AddedFields {
  /** Names in lower case. */
  readonly fields: readonly HeaderField[];
  /** The same as they are sent, each with its CRLF. */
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

  /** What is known of a request beyond its head. Called for every request, since the view is the same for all. */
  setUser(user: EndUser | undefined, added: AddedFields | undefined): void {
    this.#user = user;
    this.#added = added;
  }
}

/** A request as JSON. */
export interface RequestFacts extends Omit<RequestView, "header"> {
  /** Names in lower case. An absent field has no entry, because JSON would turn its value into null. */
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

/** The same answers, for as long as somebody keeps them: a request that became a tunnel is asked about again by later policies.
 *  `changed`: the request as outside authorities left it. */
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
