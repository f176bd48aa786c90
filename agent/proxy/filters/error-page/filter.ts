// Filter for ErrorPages (docs/design/gateways.md). It matches each request, because the head is
// gone when an error occurs. A page replaces only the body, and the headers that describe it.
import { bytesOf, readText } from "#agent/base/bytes.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { isSelected, selectionInput } from "#agent/policy/lookup/selected-requests.ts";
import type { HeaderField } from "#agent/policy/routing.ts";
import { grpcTypeOf } from "#agent/protocol/grpc.ts";
import type { ResponseHead } from "#agent/protocol/http1/head.ts";
import type { FilterRequest } from "#agent/proxy/context/http-filter.ts";
import type { FilterFactory } from "#agent/proxy/filters/factory.ts";
import type { FieldPlan, LocalReply } from "#agent/proxy/http/request/traffic-plan.ts";
import { isMeshError, type RequestWatcher } from "#agent/proxy/http/request-watcher.ts";
import { preferredOffer } from "./accept.ts";

/** These describe the replaced body (RFC 9110 8, RFC 9530). */
const BODY_FIELDS = new Set([
  ...["content-type", "content-length", "transfer-encoding", "trailer", "content-encoding"],
  ...["content-language", "content-location", "content-disposition", "etag", "last-modified"],
  ...["content-digest", "repr-digest", "digest", "content-md5"],
]);

type Page = NonNullable<LocalWorkload["errorPages"]>[number] & {
  readonly mediaType: string;
  /** Encoded on first use. */
  bytes?: Uint8Array;
};

export const errorPageFilter: FilterFactory = {
  create({ errorPages }) {
    if (errorPages === undefined) return undefined;
    const pages = errorPages.map((page) => ({
      ...page,
      mediaType: page.contentType.replace(/;.*/, "").toLowerCase(),
    }));
    const areForAll = pages.every(({ to, scope }) => to.length === 0 && scope.ports === undefined);
    return {
      onRequest(request): undefined {
        if (grpcTypeOf(request.head) !== undefined) return;
        const matching = areForAll ? pages : matchingPages(pages, request);
        request.watch(new RequestPages(matching, request.head.joined("accept")));
      },
    };
  },
};

function matchingPages(pages: readonly Page[], request: FilterRequest): readonly Page[] {
  const input = selectionInput(request);
  return pages.filter((page) => isSelected(page, input));
}

class RequestPages implements RequestWatcher {
  readonly #pages: readonly Page[];
  readonly #accept: string | undefined;

  constructor(pages: readonly Page[], accept: string | undefined) {
    this.#pages = pages;
    this.#accept = accept;
  }

  onLocalReply(reply: LocalReply): LocalReply {
    const page = this.#choose(reply.status, isMeshError(reply));
    return page === undefined ? reply : { ...reply, ...contentOf(page, reply.fields) };
  }

  onErrorResponse(
    head: ResponseHead,
    plan: FieldPlan | undefined,
    isOfMesh: boolean,
  ): LocalReply | undefined {
    const { status } = head;
    const page = this.#choose(status, isOfMesh);
    if (page === undefined) return undefined;
    // The app's policy for its own body could block the page's styles. A route's policy stays.
    head.drop("content-security-policy");
    const content = contentOf(page, editedFields(head, plan));
    return { is: "local_reply", status, flag: "-", details: "via_upstream", body: "", ...content };
  }

  #choose(status: number, isOfMesh: boolean): Page | undefined {
    const offers = this.#pages.filter(
      (page) => (isOfMesh || page.interceptsErrors) && page.statuses.includes(status),
    );
    return preferredOffer(offers, this.#accept);
  }
}

function contentOf(
  page: Page,
  fields: readonly HeaderField[],
): Pick<LocalReply, "bytes" | "fields"> {
  page.bytes ??= bytesOf(page.body);
  const others = fields.filter(([name]) => !BODY_FIELDS.has(name));
  return {
    bytes: page.bytes,
    fields: [...others, ["content-type", page.contentType], ["vary", "accept"]],
  };
}

/** The headers with which the response would have been forwarded. */
function editedFields(head: ResponseHead, plan: FieldPlan | undefined): HeaderField[] {
  const fields: HeaderField[] = [];
  head.dropAll(plan?.drops ?? []);
  for (let i = 0; i < head.fieldCount; i++)
    if (head.dropped[i] === 0) fields.push([head.name(i).toLowerCase(), head.value(i)]);
  const added = plan === undefined ? "" : readText(plan.tail, 0, plan.tail.length);
  for (const [, name = "", value = ""] of added.matchAll(/([^:]+): ?([^\r]*)\r\n/g))
    fields.push([name.toLowerCase(), value]);
  return fields;
}
