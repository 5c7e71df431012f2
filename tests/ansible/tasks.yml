- hosts: one.quorate
  tasks:
    - name: Facts are those of the container
      assert:
        that:
          - ansible_facts.hostname == 'one'
          - ansible_facts.distribution == 'Debian'
          - ansible_facts.service_mgr == 'systemd'
          - ansible_facts.env.HOME == '/root'

    - name: Exit codes of programs are no lost connections
      raw: echo out; echo err >&2; exit {{ item.0 }}
      loop: [[0, 0], [5, 5], [137, 137], [255, 254]]
      register: raw
      failed_when: raw.rc != item.1 or raw.stdout_lines != ['out'] or raw.stderr_lines != ['err']

    - name: A task may last longer than the timeout
      command: sleep 7
      vars: {ansible_timeout: 5}

    - name: An asynchronous task outlives its connection
      shell: sleep 2; echo late
      async: 60
      poll: 1
      register: late
      failed_when: late.stdout != 'late'

    - name: Root needs no become method
      command: id -un
      become: true
      become_exe: /bin/false

    - name: A remote user has its own home
      shell: echo $(id -un) $HOME
      remote_user: alice
      register: user
      failed_when: user.stdout != 'alice /home/alice'

    - name: Become
      command: id -un
      remote_user: "{{ item.from }}"
      become: true
      become_method: "{{ item.method }}"
      become_user: "{{ item.to }}"
      vars:
        ansible_become_password: "{{ item.password }}"
      loop:
        - {from: alice, method: sudo, to: root, password: of alice}
        - {from: alice, method: sudo, to: www-data, password: of alice}
        - {from: alice, method: su, to: root, password: of root}
        - {from: root, method: sudo, to: alice, password: ""}
        - {from: root, method: sudo, to: alice, password: not asked for}
        - {from: root, method: su, to: alice, password: not asked for}
      register: user
      failed_when: user.stdout != item.to

    - name: Copy and fetch with sudo
      remote_user: alice
      become: true
      vars:
        ansible_become_password: of alice
      block:
        - copy: {content: "{{ ansible_facts.date_time.iso8601_micro }}", dest: /root/secret, mode: "0600"}
        - fetch: {src: /root/secret, dest: "{{ work }}/secret", flat: true}
        - assert:
            that: lookup('file', work ~ '/secret') == ansible_facts.date_time.iso8601_micro
