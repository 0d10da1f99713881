# The settings and keys of S3 in a Secret of the cluster, where K3s looks for them when `snapshot.s3.config_secret` names it; so they are in no
# file on the hosts, and on no command line. The authority's certificate is in there itself.
- name: S3's settings and keys
  no_log: true
  vars:
    given: "{{ snapshot.s3 | dict2items | rejectattr('key', 'equalto', 'config_secret') | items2dict }}"
    settings: "{% set snapshot = snapshot | combine({'s3': given}) %}{% include 'snapshot-s3.yaml.j2' %}"
    wanted: >-
      {% set all = namespace(data={}) %}{% for name, value in settings | from_yaml | dictsort if name != 'etcd-s3' %}{%
      set data = value | string | b64encode if name != 'etcd-s3-endpoint-ca' else authority.content | default(value) %}{%
      set all.data = all.data | combine({name: data}) %}{% endfor %}{{ all.data | to_json }}
    secret:
      apiVersion: v1
      kind: Secret
      type: etcd.k3s.cattle.io/s3-config-secret
      metadata: {name: "{{ snapshot.s3.config_secret }}", namespace: kube-system}
      data: "{{ wanted | from_json }}"
  block:
    - name: The authority's certificate
      slurp:
        src: "{{ snapshot.s3.endpoint_ca }}"
      register: authority
      when: (snapshot.s3.endpoint_ca | default('')) is match('/')
    - name: What the cluster has
      command:
        argv: ["{{ layout.binary }}", kubectl, --cache-dir=/dev/null, "--kubeconfig={{ layout.config_dir }}/k3s.yaml", get, --filename=-, --ignore-not-found, --output=json]
        stdin: "{{ secret | to_json }}"
      changed_when: false
      check_mode: false
      register: there
    - name: What it is to have
      command:
        argv: ["{{ layout.binary }}", kubectl, --cache-dir=/dev/null, "--kubeconfig={{ layout.config_dir }}/k3s.yaml", apply, --filename=-]
        stdin: "{{ secret | to_json }}"
      when: (there.stdout | default('{}', true) | from_json).data | default({}) != secret.data
