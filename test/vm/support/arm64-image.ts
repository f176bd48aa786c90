// Builds a kernel and an initramfs for arm64. The packages are only unpacked, so the build runs no
// arm64 code and needs no binfmt_misc.
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { cached } from "./cached.ts";

/** This kernel has pages of 16 KiB, which no test on x86-64 can have. */
const PACKAGES =
  "linux-image-arm64-16k,tiny-initramfs,base-files,base-passwd,bash,dash,coreutils,diffutils,grep,sed,util-linux,mount,kmod,iproute2,nftables,netbase,curl,socat";
const SCRIPT = `mkdir "$0"; cd "$0"
  mmdebstrap --quiet --variant=extract --arch=arm64 --skip=check/qemu --include=${PACKAGES} trixie root
  cd root
  cp boot/vmlinuz-* ../kernel
  for name in passwd group; do cp usr/share/base-passwd/$name.master etc/$name; done
  find usr/lib/modules/*/kernel/{drivers,fs,sound} -type f ! -name 'veth.*' -delete
  rm -rf boot usr/share/{doc,info,locale,man} usr/lib/linux-image-* usr/lib/*/gconv var/cache var/lib/apt
  depmod -b . "$(ls usr/lib/modules)"
  find . | cpio --quiet -o -H newc >../initramfs
  rm -rf --one-file-system "$0/root"`;

/** Returns a directory with the files `kernel` and `initramfs`, of Debian 13. It has no /init. */
export const arm64Image = (): Promise<string> =>
  cached("arm64-trixie", SCRIPT, async (draft) => {
    await runOrThrow(["bash", "-ec", SCRIPT, draft], { timeoutMs: 3_000_000 });
  });
