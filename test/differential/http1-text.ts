// Writes and reads HTTP/1.1 as text, without the agent's codec.
import { bare, type ClientResult, type Field, type Message, valuesOf } from "./call.ts";

const headOf = (line: string, fields: readonly Field[]): string =>
  `${[line, ...fields.map((field) => field.join(": "))].join("\r\n")}\r\n\r\n`;
const lengthOf = (body: string): Field => ["content-length", String(body.length)];

export function requestText({ start, fields, body }: Message): string {
  const hasLength = body !== "" || /^(POST|PUT) /.test(start);
  return headOf(`${start} HTTP/1.1`, hasLength ? [...fields, lengthOf(body)] : fields) + body;
}

/** Closes the connection, so that no call depends on the connections of an earlier one. */
export function responseText(response: Message & { interim?: Message }, isHead: boolean): string {
  const { start, fields, body, interim } = response;
  const early = interim ? headOf(`HTTP/1.1 ${interim.start} `, interim.fields) : "";
  if (start === "101") return headOf("HTTP/1.1 101 ", fields);
  const isEmpty = start === "204" || start === "304";
  const all: Field[] = [...fields, ...(isEmpty ? [] : [lengthOf(body)]), ["connection", "close"]];
  return early + headOf(`HTTP/1.1 ${start} `, all) + (isHead || isEmpty ? "" : body);
}

/** Reads the first message. Returns undefined if it is incomplete. */
export function readMessage(
  text: string,
  isHead = false,
): { readonly message: Message; readonly rest: string } | undefined {
  const end = text.indexOf("\r\n\r\n");
  if (end < 0) return undefined;
  const [line = "", ...lines] = text.slice(0, end).split("\r\n");
  const start = line.startsWith("HTTP/") ? line.slice(9, 12) : line.replace(/ HTTP\/1\.1$/, "");
  const head = { start, fields: lines.map(fieldOf), body: "" };
  const rest = text.slice(end + 4);
  if (isHead || /^(1..|204|304)$/.test(start)) return { message: head, rest };
  if (valuesOf(head, "transfer-encoding").length > 0) return readChunks(head, rest);
  const length = Number(valuesOf(head, "content-length")[0] ?? 0);
  if (rest.length < length) return undefined;
  return { message: { ...head, body: rest.slice(0, length) }, rest: rest.slice(length) };
}

function fieldOf(line: string): Field {
  const colon = line.indexOf(":");
  return [line.slice(0, colon), line.slice(colon + 1).replace(/^[ \t]+|[ \t]+$/g, "")];
}

function readChunks(head: Message, text: string): ReturnType<typeof readMessage> {
  let body = "";
  for (let at = 0; text.includes("\r\n", at); ) {
    const from = text.indexOf("\r\n", at) + 2;
    const size = Number.parseInt(text.slice(at, from), 16);
    if (size === 0) {
      const end = text.indexOf("\r\n\r\n", from - 2);
      if (end < 0) return undefined;
      const trailers = text.slice(from, end).split("\r\n").filter(Boolean);
      const fields = [...head.fields, ...trailers.map((line) => fieldOf(`trailer ${line}`))];
      return { message: { ...head, fields, body }, rest: text.slice(end + 4) };
    }
    body += text.slice(from, from + size);
    at = from + size + 2;
  }
  return undefined;
}

/** Reads the responses to one request. Returns undefined until the final one is complete. */
export function readResult(text: string, request: Message): ClientResult | undefined {
  const interim: Message[] = [];
  const isHead = request.start.startsWith("HEAD ");
  for (let read = readMessage(text, isHead); read; read = readMessage(read.rest, isHead)) {
    if (!/^10[^1]/.test(read.message.start)) return { interim, response: read.message };
    interim.push(read.message);
  }
  return undefined;
}

export const withoutResponse = (why: "closed" | "nothing"): ClientResult => ({
  interim: [],
  response: bare(why),
});
