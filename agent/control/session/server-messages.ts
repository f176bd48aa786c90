// Parses and validates the config server's session messages: size limits, known shapes, and a
// matching hash for every unit's body.
import { parseServerList } from "../../api/session/server-list.ts";
import {
  type ConfigUnit,
  MESSAGE_BYTES_MAX,
  type ServerMessage,
  type SignedManifest,
  UNIT_BYTES_MAX,
  UNITS_PER_MESSAGE_MAX,
} from "../../api/session/session.ts";
import {
  CANARY_SECONDS_MAX,
  CANARY_SECONDS_MIN,
  isBuildName,
  type UpgradeOrder,
} from "../../api/session/upgrades.ts";
import { err, ok, type Result } from "../../base/result.ts";
import { CHAIN_LENGTH_MAX } from "../../pki/chain-length.ts";
import { sha256Hex } from "../../pki/sha256.ts";
import { parseGossipView, parseMemberChange } from "../gossip/gossip-view.ts";
import { parseCredentials } from "../identity/gateway-secrets.ts";
import { parseDeltaMessage } from "./delta-reader.ts";

export function parseServerMessage(text: string): Result<ServerMessage, string> {
  if (text.length > MESSAGE_BYTES_MAX) return err("message too large");
  let value: unknown;
  try {
    value = JSON.parse(text);
  } catch {
    return err("message is not JSON");
  }
  if (typeof value !== "object" || value === null) return err("message is not an object");
  const message = value as { readonly [name: string]: unknown };
  switch (message["type"]) {
    case "units":
      return parseUnits(message["units"]);
    case "manifest":
      return parseSigned(message["manifest"]);
    case "packs":
    case "delta":
      return parseDeltaMessage(message);
    case "gossip": {
      const gossip = parseGossipView(message["gossip"]);
      return gossip.ok ? ok({ type: "gossip", gossip: gossip.value }) : gossip;
    }
    case "members": {
      const change = parseMemberChange(message);
      return change.ok ? ok({ type: "members", ...change.value }) : change;
    }
    case "decision":
      return parseDecisionRequest(message);
    case "report":
      return parseReport(message["turn"]);
    case "upgrade": {
      const { turn: requestId } = message;
      const order = parseOrder(message["order"]);
      if (!isRequestId(requestId) || !order) return err("an upgrade order is malformed");
      return ok({ type: "upgrade", turn: requestId, order });
    }
    case "watch": {
      const { turn: requestId, watch } = message;
      return isRequestId(requestId)
        ? ok({ type: "watch", turn: requestId, watch })
        : err("a tap request without a request id");
    }
    case "servers":
      return parseServerList(message);
    case "credentials":
      return parseCredentials(message);
    default:
      return err("message of an unknown type");
  }
}

const isRequestId = (requestId: unknown): requestId is number =>
  typeof requestId === "number" && Number.isSafeInteger(requestId) && requestId >= 0;

const parseReport = (requestId: unknown): Result<ServerMessage, string> =>
  isRequestId(requestId)
    ? ok({ type: "report", turn: requestId })
    : err("a report request without a request id");

function parseOrder(value: unknown): UpgradeOrder | undefined {
  const { action, build, trialSeconds } = (value ?? {}) as { readonly [name: string]: unknown };
  if (action === "report" || action === "revert") return { action };
  if (typeof build !== "string" || !isBuildName(build)) return undefined;
  if (action === "keep") return { action, build };
  if (action !== "try" || typeof trialSeconds !== "number") return undefined;
  const isBounded = trialSeconds >= CANARY_SECONDS_MIN && trialSeconds <= CANARY_SECONDS_MAX;
  return isBounded ? { action, build, trialSeconds } : undefined;
}

const DECISION_ID_CHARS_MAX = 64;

function parseDecisionRequest({
  turn: requestId,
  id,
}: {
  readonly [name: string]: unknown;
}): Result<ServerMessage, string> {
  if (!isRequestId(requestId)) return err("a decision request without a request id");
  if (typeof id !== "string" || id.length > DECISION_ID_CHARS_MAX)
    return err("a decision request without a decision id");
  return ok({ type: "decision", turn: requestId, id });
}

function parseUnits(value: unknown): Result<ServerMessage, string> {
  if (!Array.isArray(value) || value.length > UNITS_PER_MESSAGE_MAX)
    return err("too many units at once");
  const units: ConfigUnit[] = [];
  for (const entry of value) {
    const { hash, body } = (entry ?? {}) as { readonly [name: string]: unknown };
    if (typeof hash !== "string" || typeof body !== "string")
      return err("a unit without hash or body");
    const bytes = Buffer.from(body, "utf8");
    if (bytes.length > UNIT_BYTES_MAX) return err("a unit is too large");
    if (sha256Hex(bytes) !== hash) return err("a unit's body does not match its hash");
    units.push({ hash, body });
  }
  return ok({ type: "units", units });
}

function parseSigned(value: unknown): Result<ServerMessage, string> {
  const { payload, signature, certificates } = (value ?? {}) as {
    readonly [name: string]: unknown;
  };
  if (typeof payload !== "string" || typeof signature !== "string" || !isTexts(certificates))
    return err("a manifest without payload, signature or certificates");
  const manifest: SignedManifest = { payload, signature, certificates };
  return ok({ type: "manifest", manifest });
}

const isTexts = (value: unknown): value is readonly string[] =>
  Array.isArray(value) &&
  value.length <= CHAIN_LENGTH_MAX &&
  value.every((text) => typeof text === "string");
