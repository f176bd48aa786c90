// Runs under Node before any shell script, because Windows has no bash.
const REMEDIES = {
  darwin: "Start a Linux virtual machine: brew install lima && limactl start && lima",
  win32: "Install Linux with WSL 2: wsl --install -d Debian",
};

if (process.platform !== "linux") {
  console.error(
    [
      "Ironmesh needs Linux, also for its demo and its tests.",
      REMEDIES[process.platform] ?? "Start a Linux virtual machine.",
      "Or start a container: docker run --rm -it --privileged node:22 bash",
      "There, install Node, npm and git, clone this repository, and repeat the command.",
    ].join("\n"),
  );
  process.exit(1);
}
