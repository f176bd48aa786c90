// Encrypts and decrypts a backup in the age format (https://c2sp.org/age). A server then needs only
// a public key. The format detects truncation and edits, but does not authenticate the author.

import { Decrypter, Encrypter, generateX25519Identity, identityToRecipient } from "age-encryption";
import { BACKUP_BYTES_MAX, type BackupSummary } from "#agent/api/operator/restore.ts";
import { messageOf } from "#agent/base/errors.ts";
import { writeAtomicSync } from "#agent/io/atomic-file.ts";
import { readBoundedBytes, readBoundedText } from "#agent/io/bounded-file.ts";
import { type Archive, readArchive } from "./archive.ts";

/** Returns a public key, and the text of its identity file as age-keygen writes it. */
export async function createKey(): Promise<{ recipient: string; identityText: string }> {
  const identity = await generateX25519Identity();
  const recipient = await identityToRecipient(identity);
  return { recipient, identityText: `# public key: ${recipient}\n${identity}\n` };
}

/** Validates the archive, and replaces `file` atomically. Each recipient can decrypt it alone. */
export async function writeBackup(
  file: string,
  recipients: readonly string[],
  archive: Uint8Array,
): Promise<BackupSummary> {
  const encrypter = new Encrypter();
  for (const [i, recipient] of recipients.entries())
    try {
      encrypter.addRecipient(recipient);
    } catch {
      // The library's message may quote a private key.
      throw new Error(`recipient ${i + 1} is not an age public key: it begins with age1`);
    }
  const { summary } = await readArchive(archive);
  writeAtomicSync(file, await encrypter.encrypt(archive));
  return summary;
}

/** Reads and validates the whole file. Rejects with the reason. */
export async function readBackup(file: string, identityFile: string): Promise<Archive> {
  const decrypter = new Decrypter();
  const identities = readBoundedText(identityFile).match(/^AGE-SECRET-KEY-\S+/gm) ?? [""];
  try {
    for (const identity of identities) decrypter.addIdentity(identity);
  } catch {
    throw new Error(`${identityFile} has no valid age identity: name the private key's file`);
  }
  const encrypted = readBoundedBytes(file, BACKUP_BYTES_MAX);
  const archive = await decrypter.decrypt(encrypted).catch((cause: unknown) => {
    throw new Error(
      `${file} cannot be decrypted (${messageOf(cause).slice(0, 80)}): check that it is a complete backup, and that ${identityFile} is its key`,
    );
  });
  return readArchive(archive).catch((cause: unknown) => {
    throw new Error(`${file} is not a valid backup: ${messageOf(cause)}`);
  });
}
