// The current request as policies see it. Fields are decoded from the head lazily.
import type { EndUser } from "../../../policy/end-user.ts";
import { type HeaderReader, headerReader, type RequestView } from "../../../policy/request-view.ts";
import type { HeaderField } from "../../../policy/routing.ts";
import type { RequestHead } from "../../../protocol/http1/head.ts";

export class HeadView implements RequestView {
  readonly head: RequestHead;
  /** Must be set for every request, because the view is shared. */
  user: EndUser | undefined;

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
  header(lowerCaseName: string): string | undefined {
    return this.head.joined(lowerCaseName);
  }
  headerValues(lowerCaseName: string): readonly string[] {
    return this.head.values(lowerCaseName);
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

/** Copies the view, so that later policies can authorize a request again after it became a tunnel. */
export function storedView({ head, method, path, authority, scheme, user }: HeadView): StoredView {
  const fields: HeaderField[] = [];
  for (let i = 0; i < head.fieldCount; i++)
    if (head.dropped[i] === 0) fields.push([head.name(i).toLowerCase(), head.value(i)]);
  return viewOf({ method, path, authority, scheme, user, fields });
}
