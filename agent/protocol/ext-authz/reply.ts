// Parses a provider's fully buffered HTTP/1.1 response into its status, headers and content.
// It copies with slice(), because the first view of a small array makes the runtime move that array.
import { concat, readWord } from "#agent/base/bytes.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { grpcStatusOfHttp, statusInHead, statusInTrailers } from "#agent/protocol/grpc.ts";
import { BodyReader } from "#agent/protocol/http1/body.ts";
import { HEAD_LIMITS, type ResponseHead } from "#agent/protocol/http1/head.ts";
import { NEED_MORE } from "#agent/protocol/http1/parse-error.ts";
import { readResponseHead } from "#agent/protocol/http1/read-response.ts";

export interface Reply {
  /** Valid as long as the bytes that it was parsed from. */
  readonly head: ResponseHead;
  /** The content received, which may be incomplete. */
  readonly content: Uint8Array;
  /** In BodyReader's format. */
  readonly trailers: Uint8Array;
  readonly isWhole: boolean;
  /** From the gRPC trailers. */
  readonly grpcStatus: string | undefined;
}

const UNREADABLE = "sent a malformed response";

/** `bytes` is everything received until the connection closed. `isHead`: the request was HEAD. */
export function readReply(
  head: ResponseHead,
  bytes: Uint8Array,
  isHead: boolean,
): Result<Reply, string> {
  let at = 0;
  do {
    at = readResponseHead(head, bytes, at, bytes.length, HEAD_LIMITS, isHead, false);
    if (at < 0) return err(bytes.length === 0 ? "gave no response" : UNREADABLE);
  } while (head.isInterim);
  const body = new BodyReader(true);
  const runs: Uint8Array[] = [];
  body.begin(head);
  body.watcher = { onContent: (from, start, end) => void runs.push(from.slice(start, end)) };
  const isWhole = body.scan(bytes, at, bytes.length) >= NEED_MORE && body.end();
  const grpcStatus = statusInTrailers(body.trailers, body.trailerBytes) ?? statusInHead(head);
  const trailers = body.trailers.slice(0, body.trailerBytes);
  return ok({ head, content: concat(runs), trailers, isWhole, grpcStatus });
}

const PREFIX_BYTES = 5;

export const CUT = "sent an incomplete response";

/** Returns the single message of a unary gRPC response. */
export function messageIn({
  head,
  content,
  isWhole,
  grpcStatus,
}: Reply): Result<Uint8Array, string> {
  if (!isWhole) return err(CUT);
  if (head.status !== 200)
    return err(`responded with ${head.status} (gRPC status ${grpcStatusOfHttp(head.status)})`);
  if (grpcStatus !== "0") return err(`responded with gRPC status ${grpcStatus ?? "(missing)"}`);
  const isOne =
    content.length >= PREFIX_BYTES &&
    content[0] === 0 &&
    readWord(content, 1) === content.length - PREFIX_BYTES;
  return isOne ? ok(content.slice(PREFIX_BYTES)) : err("did not send exactly one gRPC message");
}
