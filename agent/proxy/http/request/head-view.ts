// The current request as policies see it. Fields are decoded from the head lazily.
import type { EndUser } from "#agent/policy/end-user.ts";
import { type HeaderReader, headerReader, type RequestView } from "#agent/policy/request-view.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import { foldedValues } from "#agent/protocol/http1/strip.ts";

export class HeadView implements RequestView {
  readonly head: RequestHead;
  /** Must be set for every request, because the view is shared. */
  token: { readonly user: EndUser } | undefined;

  constructor(head: RequestHead) {
    this.head = head;
  }

  /** The first read decodes the token's claims, which takes a few microseconds. */
  get user(): EndUser | undefined {
    return this.token?.user;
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
    return isImplied(this.head, lowerCaseName) ? this.head.scheme : this.head.joined(lowerCaseName);
  }
  headerValues(lowerCaseName: string): readonly string[] {
    const { head } = this;
    return isImplied(head, lowerCaseName) ? [head.scheme] : head.values(lowerCaseName);
  }
  foldedValues(lowerCaseName: string): readonly string[] | undefined {
    return foldedValues(this.head, lowerCaseName);
  }
}

const FORWARDED_PROTO = "x-forwarded-proto";

/** As in Envoy, a gateway's policies and routes see the x-forwarded-proto that its app will get. */
const isImplied = (head: RequestHead, name: string): boolean =>
  head.forwardsScheme && name === FORWARDED_PROTO && head.find(name) < 0;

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
  if (isImplied(head, FORWARDED_PROTO)) fields.push([FORWARDED_PROTO, scheme]);
  return viewOf({ method, path, authority, scheme, user, fields });
}
