import { expect, test } from "bun:test";
import { acme, allowing } from "#test/support/policy/partners.ts";
import { SharedAccounts } from "./shared-accounts.ts";

test("a policy for a partner's account does not use the mesh's account of that name", () => {
  const policy = allowing(
    "vault",
    { principals: ["acme/ns/default/sa/web", "cluster.local/ns/default/sa/job"] },
    { trustDomains: ["acme"], serviceAccounts: ["default/cart"] },
  );
  const shared = new SharedAccounts([], [acme([]), policy]);
  const used = ["web", "job", "cart"].filter((name) => shared.warning("a", `default/${name}`));
  expect(used).toEqual(["job"]);
});
