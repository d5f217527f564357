# Follows the guide on each board, which must have a disk at /mnt/usb. See install.md.
- name: Put k3s on Bramble
  hosts: all
  become: true
  gather_facts: false
  serial: 1
  tasks:
    - name: Check that the disk is mounted, or the backups would land on the card
      ansible.builtin.command: mountpoint /mnt/usb
      changed_when: false

    - name: Copy the release
      ansible.builtin.copy: {src: "{{ item }}", dest: /root/bramble/, mode: "0644"}
      with_fileglob: ["{{ dist }}/*.deb", "{{ dist }}/install.sh", "{{ dist }}/SHA256SUMS"]

    - name: Install or upgrade Bramble
      ansible.builtin.command: sh /root/bramble/install.sh /root/bramble
      register: install
      changed_when: "'already installed' not in install.stdout"

    - name: Switch k3s
      ansible.builtin.command: bramble k3s switch --yes
      register: switch
      changed_when: "'k3s is already set to use Bramble.' not in switch.stdout_lines"

    - name: Send the backups to the disk, and take one
      ansible.builtin.command: bramble backup --yes /mnt/usb
      changed_when: true
