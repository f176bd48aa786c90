// Tests listings that depend on the host. test/netns/nft-listing.test.ts parses the real nft's.
import { expect, test } from "bun:test";
import { parseListing } from "./nft-listing.ts";

test("a rule whose statement nft cannot print is not taken for the chain's comment", () => {
  // nft 1.0.6 prints this for an NFQUEUE target on a host without iptables.
  const listing = `table inet t {\n\tchain c {\n\t\tcomment "chain"\n\t\t comment "rule"\n\t}\n}\n`;
  const parsed = parseListing(listing);
  expect(parsed.ok && parsed.value[0]?.chains).toEqual([{ name: "c", rules: ['comment "rule"'] }]);
});
