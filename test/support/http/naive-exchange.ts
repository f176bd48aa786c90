// A string-based reference model of a proxy, from RFC 9110 and RFC 9112, for differential tests. It
// splits a stream into messages and decides which parts reach the next hop. It shares no code with
// the codec.
import { dechunkNaively, type NaiveMessage, readNaively, valuesOf } from "./naive-http1.ts";

type Fields = readonly (readonly [name: string, value: string])[];

export interface NaiveParsed {
  readonly line: NaiveMessage["line"];
  readonly fields: Fields;
  /** The body as it appears in the stream, including chunk framing. */
  readonly body: string;
  /** The body without framing. */
  readonly content: string;
  /**
   * False if the stream ends or becomes invalid before the message ends. `body` then holds the
   * remaining bytes.
   */
  readonly isWhole: boolean;
  readonly rest: string;
}

/**
 * Parses the first message. Returns undefined if there is no complete, valid head. For a response,
 * pass the request's method.
 */
export function takeMessage(
  text: string,
  kind: "request" | "response",
  requestMethod = "",
): NaiveParsed | undefined {
  const skipped = kind === "request" && text.startsWith("\r\n") ? text.slice(2) : text;
  const read = readNaively(skipped, kind);
  if (read === undefined) return undefined;
  const { line, fields, rest } = read;
  const isBodiless = requestMethod === "HEAD" || /^(1..|204|304)$/.test(line[1]);
  const { body, content, isWhole } =
    kind === "response" && isBodiless ? NO_BODY : bodyOf(read, kind === "request");
  return { line, fields, body, content, isWhole, rest: rest.slice(body.length) };
}

type Body = Pick<NaiveParsed, "body" | "content" | "isWhole">;
const NO_BODY: Body = { body: "", content: "", isWhole: true };

function bodyOf(read: NaiveMessage, isRequest: boolean): Body {
  const { rest } = read;
  const codings = valuesOf(read, "transfer-encoding");
  const lengths = valuesOf(read, "content-length");
  if (codings.length + lengths.length > 1) return { body: rest, content: "", isWhole: false };
  if (codings.length === 1) {
    const chunks = codings[0]?.toLowerCase() === "chunked" ? dechunkNaively(rest) : undefined;
    if (chunks === undefined) return { body: rest, content: contentSoFar(rest), isWhole: false };
    const body = rest.slice(0, rest.length - chunks.rest.length);
    return { body, content: chunks.content, isWhole: true };
  }
  if (lengths.length === 0)
    return isRequest ? NO_BODY : { body: rest, content: rest, isWhole: true };
  const length = /^[0-9]+$/.test(lengths[0] ?? "") ? Number(lengths[0]) : Number.NaN;
  const body = length <= rest.length ? rest.slice(0, length) : rest;
  return { body, content: body, isWhole: length <= rest.length };
}

/** The content of a chunked body that ends early or becomes invalid. */
function contentSoFar(text: string): string {
  let content = "";
  let left = text;
  for (;;) {
    const size = /^([0-9a-f]{1,12})(;[^\r\n]*)?\r\n/i.exec(left);
    const length = Number.parseInt(size?.[1] ?? "0", 16);
    if (size === null || length === 0) return content;
    left = left.slice(size[0].length);
    content += left.slice(0, length);
    if (left.slice(length, length + 2) !== "\r\n") return content;
    left = left.slice(length + 2);
  }
}

const listOf = (values: readonly string[]): string[] =>
  values.flatMap((value) => value.toLowerCase().split(",")).map((one) => one.trim());

/** The end-to-end fields of a message (RFC 9110 7.6.1). Upgrade and TE are always omitted. */
export function endToEnd(fields: Fields): string[] {
  const named = listOf(fields.filter(([name]) => name === "connection").map(([, value]) => value));
  const gone = new Set([...named, "connection", "keep-alive", "proxy-connection", "te", "upgrade"]);
  return fields.filter(([name]) => !gone.has(name)).map(([name, value]) => `${name}=${value}`);
}

/** Whether the request is an upgrade that the proxy permits. */
export function requestsTunnel({ line, fields }: NaiveParsed): boolean {
  const of = (name: string): string[] =>
    listOf(fields.filter(([n]) => n === name).map(([, v]) => v));
  const offers = of("upgrade");
  const isHttp = offers.some((offer) => /^(h2c?|http(\/.*)?)$/.test(offer));
  return (
    line[2] === "HTTP/1.1" && of("connection").includes("upgrade") && offers.length > 0 && !isHttp
  );
}

/** Applies Istio's pathNormalization BASE, and converts absolute-form to origin-form. */
export function normalizedTarget(method: string, target: string): string {
  const authority = /^http:\/\/[^/\\?]*/i.exec(target)?.[0];
  let rest = authority === undefined ? target : target.slice(authority.length);
  if (authority !== undefined && rest === "" && method === "OPTIONS") return "*";
  if (authority !== undefined && !/^[/\\]/.test(rest)) rest = `/${rest}`;
  if (rest === "*") return rest;
  const at = rest.indexOf("?");
  const [path, query] = at < 0 ? [rest, ""] : [rest.slice(0, at), rest.slice(at)];
  const plain = path
    .replace(/%([0-9a-f]{2})/gi, (all, hex: string) => {
      const char = String.fromCharCode(Number.parseInt(hex, 16));
      return /[A-Za-z0-9._~-]/.test(char) ? char : all;
    })
    .replaceAll("\\", "/");
  const kept: string[] = [];
  const segments = plain.split("/").slice(1);
  segments.forEach((segment, i) => {
    const isLast = i === segments.length - 1;
    if (segment === "..") kept.pop();
    if (segment !== "." && segment !== "..") kept.push(segment);
    else if (isLast) kept.push("");
  });
  return `/${kept.join("/")}${query}`;
}
