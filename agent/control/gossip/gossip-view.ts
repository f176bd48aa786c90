// Parses the gossip pool's keys and members, as they come from the server or from disk.

import {
  GOSSIP_KEYS_MAX,
  GOSSIP_MEMBERS_MAX,
  type GossipPeer,
  type GossipView,
  isPoolTag,
  type KeysProof,
  type MemberChange,
  type PoolAccess,
  peerOfEntry,
} from "#agent/api/session/gossip.ts";
import { isSigner } from "#agent/api/session/revocations.ts";
import { isCount } from "#agent/base/format/json-values.ts";
import { ipFamily } from "#agent/base/net/ip-text.ts";
import { err, ok, type Result } from "#agent/base/result.ts";

const KEY = /^[A-Za-z0-9+/]{43}=$/;
const NAME_CHARS_MAX = 128;

type Fields = { readonly [name: string]: unknown };

export function parseGossipView(value: unknown): Result<GossipView, string> {
  const { keys, members } = (value ?? {}) as Fields;
  if (!areKeys(keys)) return err("the gossip keys are malformed");
  if (!isList(members)) return err("gossip members are not a list, or too many");
  if (!members.every(isPeer)) return err("a gossip member without name, address or port");
  const peers = members.map(({ name, address, port, generation }) => ({
    name,
    address,
    port,
    ...(generation === undefined ? {} : { generation }),
  }));
  return ok({ keys, members: peers });
}

export function parseMemberChange(fields: Fields): Result<MemberChange, string> {
  const { from, to, put, remove } = fields;
  if (!isPoolTag(to) || (from !== undefined && !isPoolTag(from)))
    return err("a member change has a malformed tag");
  if (!isList(put) || !put.every(isEntry) || !isList(remove) || !remove.every(isName))
    return err("a member change has malformed entries, or too many");
  const change = { ...(from === undefined ? {} : { from }), to, put, remove };
  if (fields["access"] === undefined && from !== undefined) return ok(change);
  const access = parseAccess(fields["access"]);
  return access ? ok({ ...change, access }) : err("a member change has no valid keys");
}

function parseAccess(value: unknown): PoolAccess | undefined {
  const { tag, keys, proof, server } = (value ?? {}) as Fields;
  if (!isPoolTag(tag) || !areKeys(keys)) return undefined;
  if (proof !== undefined && !isKeysProof(proof)) return undefined;
  const access = { tag, keys, ...(proof && { proof }) };
  if (server === undefined) return access;
  return isAddress(server) ? { ...access, server } : undefined;
}

export function isKeysProof(value: unknown): value is KeysProof {
  const { epoch, generation, signer, signature } = (value ?? {}) as Fields;
  return isCount(epoch) && isCount(generation) && isSigner(signer) && typeof signature === "string";
}

function isPeer(value: unknown): value is GossipPeer {
  const { name, address, port, generation } = (value ?? {}) as Fields;
  const isPort = typeof port === "number" && Number.isInteger(port) && port > 0 && port < 65_536;
  const hasGeneration = generation === undefined || isPoolTag(generation);
  return isName(name) && isAddress(address) && isPort && hasGeneration;
}

const isEntry = (value: unknown): value is string =>
  typeof value === "string" && isPeer(peerOfEntry(value));
const isName = (value: unknown): value is string =>
  typeof value === "string" && value.length <= NAME_CHARS_MAX;
const isAddress = (value: unknown): value is string =>
  typeof value === "string" && ipFamily(value) !== 0;
const isList = (value: unknown): value is readonly unknown[] =>
  Array.isArray(value) && value.length <= GOSSIP_MEMBERS_MAX;
export const areKeys = (value: unknown): value is readonly string[] =>
  Array.isArray(value) &&
  value.length <= GOSSIP_KEYS_MAX &&
  value.every((key) => typeof key === "string" && KEY.test(key));
