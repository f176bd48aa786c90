// Parses and validates the config server's session messages: size limits and known shapes.

import { isRevocationsMessage } from "#agent/api/session/revocations.ts";
import { parseServerList } from "#agent/api/session/server-list.ts";
import { MESSAGE_BYTES_MAX, type ServerMessage } from "#agent/api/session/session.ts";
import { parseTrustUpdate } from "#agent/api/session/trust.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import { isCount } from "#agent/base/format/json-values.ts";
import { VERSION_TEXT } from "#agent/base/release.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { parseMemberChange } from "#agent/control/gossip/gossip-view.ts";
import { parseCredentials } from "#agent/control/identity/gateway-secrets.ts";
import { parseDeltaMessage } from "./delta-reader.ts";

export function parseServerMessage(text: string): Result<ServerMessage, string> {
  if (text.length > MESSAGE_BYTES_MAX) return err("message too large");
  const value = tryParseJson(text);
  if (value === undefined) return err("message is not JSON");
  if (typeof value !== "object" || value === null) return err("message is not an object");
  const message = value as { readonly [name: string]: unknown };
  switch (message["type"]) {
    case "welcome": {
      const { serverVersion } = message;
      if (typeof serverVersion !== "string" || !VERSION_TEXT.test(serverVersion))
        return err("a welcome is malformed");
      return ok({ type: "welcome", serverVersion });
    }
    case "packs":
    case "delta":
      return parseDeltaMessage(message);
    case "members": {
      const change = parseMemberChange(message);
      return change.ok ? ok({ type: "members", ...change.value }) : change;
    }
    case "revocations":
      return isRevocationsMessage(message) ? ok(message) : err("malformed revocations");
    case "query": {
      const { name, requestId, body } = message;
      if (typeof name !== "string" || !isCount(requestId)) return err("a query is malformed");
      return ok({ type: "query", name, requestId, body });
    }
    case "trust":
      return parseTrustUpdate(message);
    case "servers":
      return parseServerList(message);
    case "credentials":
      return parseCredentials(message);
    default:
      return err("message of an unknown type");
  }
}
