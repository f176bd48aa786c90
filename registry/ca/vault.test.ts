// Tests the encryption of stored secrets.
import { expect, test } from "bun:test";
import { Vault } from "./vault.ts";

const vault = new Vault(new Uint8Array(32).fill(7));

test("a secret decrypts only with its own name and key, and each encryption differs", () => {
  const sealed = vault.seal("shop", "the key of a shop");
  expect(vault.open("shop", sealed)).toBe("the key of a shop");
  expect(vault.open("bank", sealed)).toBeUndefined();
  expect(new Vault(new Uint8Array(32)).open("shop", sealed)).toBeUndefined();
  expect(vault.seal("shop", "the key of a shop")).not.toBe(sealed);
});

test("a damaged secret does not decrypt", () => {
  const sealed = vault.seal("shop", "x");
  for (const text of ["", "AAAA", sealed.slice(4), `${sealed.slice(0, -4)}AAAA`])
    expect(vault.open("shop", text)).toBeUndefined();
});
