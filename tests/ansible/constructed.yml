# An admin's own variables and groups, made from annotations.
plugin: ansible.builtin.constructed
compose:
  composed: quorate_annotations.value
keyed_groups:
  - {key: quorate_annotations.value, prefix: keyed}
