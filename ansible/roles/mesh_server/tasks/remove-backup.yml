---
# The backups themselves stay. systemd 239, as on RHEL 8, has no `systemctl clean` for the stamp file.
- name: Remove the backup units
  ansible.builtin.shell:
    cmd: >-
      cd /etc/systemd/system && systemctl disable --now ironmesh-backup.timer &&
      rm -f /var/lib/systemd/timers/stamp-ironmesh-backup.timer &&
      rm -f ironmesh-backup.timer ironmesh-backup.service && systemctl daemon-reload
    removes: /etc/systemd/system/ironmesh-backup.timer
