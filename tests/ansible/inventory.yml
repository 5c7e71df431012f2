# The annotations of `one` contain a template that creates a file. `run` checks that it does not exist.
- hosts: quorate_annotation_role_web_1:&quorate_state_running
  gather_facts: false
  tasks:
    - name: Use every text
      debug:
        msg: "{{ item.key }} {{ item.value }} {{ composed }} {{ group_names }} {{ hostvars[inventory_hostname].quorate_annotations }}"
      loop: "{{ quorate_annotations | dict2items }}"
    - name: Pass a text through a variable into the container
      vars:
        text: "{{ quorate_annotations.value }}"
      command:
        argv: [echo, "{{ text }}"]
      register: echo
    - assert:
        that:
          - "'lookup(' in echo.stdout"
          - echo.stdout == composed
          - quorate_annotations[echo.stdout] == 'key'
          - quorate_annotations.ansible_connection == 'local'
          - ansible_connection == 'quorate.cluster.exec'
          - ansible_host is match('@c[0-9]+$')
          - quorate_name == 'one'
          - "'quorate_node_' ~ quorate_node | replace('-', '_') in group_names"
          - group_names | reject('match', '(quorate|keyed)[A-Za-z0-9_]*$') | list == []

- name: Containers named `all` and `localhost` replace neither
  hosts: localhost
  gather_facts: false
  tasks:
    - ping:
    - assert:
        that:
          - groups.quorate_state_stopped | sort == ['all.quorate', 'localhost.quorate']
          - hostvars['one.quorate'].echo.rc == 0
          - quorate_name is undefined
