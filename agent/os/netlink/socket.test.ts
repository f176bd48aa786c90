// Sends real rtnetlink requests, which need no privileges.
import { expect, test } from "bun:test";
import {
  NETLINK_ROUTE,
  NetlinkSocket,
  NLM_F_DUMP,
  NLM_F_REQUEST,
  typeAt,
  writeHeader,
} from "./socket.ts";

const [RTM_NEWLINK, RTM_GETLINK, RTM_NEWADDR, RTM_GETADDR] = [16, 18, 20, 22];

test("a dump that is read in parts is complete, and leaves nothing for the next request", () => {
  const socket = new NetlinkSocket({
    protocol: NETLINK_ROUTE,
    requestBytes: 64,
    responseBytes: 32_768,
  });
  const dump = (type: number, readsMax?: number): ReadonlySet<number> => {
    const request = new Uint8Array(32);
    writeHeader(request, 0, request.length, type, NLM_F_REQUEST | NLM_F_DUMP);
    expect(socket.send(request)).toBe(true);
    const types = new Set<number>();
    const read = (count?: number): boolean =>
      socket.receiveDump((at) => types.add(typeAt(socket.bytes, at)), count);
    expect(read(readsMax)).toBe(readsMax === undefined);
    if (readsMax !== undefined) expect(read()).toBe(true);
    return types;
  };
  expect(dump(RTM_GETLINK)).toEqual(new Set([RTM_NEWLINK]));
  expect(dump(RTM_GETLINK, 0)).toEqual(new Set([RTM_NEWLINK]));
  expect(dump(RTM_GETADDR)).toEqual(new Set([RTM_NEWADDR]));
});
