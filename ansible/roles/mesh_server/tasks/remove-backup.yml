---
# The backups themselves stay.
- name: Remove the backup units
  ansible.builtin.shell:
    cmd: >-
      cd /etc/systemd/system && systemctl disable --now ironmesh-backup.timer &&
      systemctl clean --what=state ironmesh-backup.timer &&
      rm -f ironmesh-backup.timer ironmesh-backup.service && systemctl daemon-reload
    removes: /etc/systemd/system/ironmesh-backup.timer
