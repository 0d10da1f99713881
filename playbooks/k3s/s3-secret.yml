# Stores the S3 settings and credentials in the Secret named by `snapshot.s3.config_secret`, where K3s reads them. This
# keeps them out of files on the hosts and off command lines. The Secret holds the CA certificate itself, not its path.
- name: Store the S3 configuration in a Secret
  no_log: true
  vars:
    given: "{{ snapshot.s3 | dict2items | rejectattr('key', 'equalto', 'config_secret') | items2dict }}"
    is_for_secret: true
    settings: "{% set snapshot = snapshot | combine({'s3': given}) %}{% include 'snapshot-s3.yaml.j2' %}"
    wanted: >-
      {% set all = namespace(data={}) %}{% for name, value in settings | from_yaml | dictsort if name != 'etcd-s3' %}{%
      set data = value | string | b64encode if name != 'etcd-s3-endpoint-ca' else ca_file.content | default(value) %}{%
      set all.data = all.data | combine({name: data}) %}{% endfor %}{{ all.data | to_json }}
    secret:
      apiVersion: v1
      kind: Secret
      type: etcd.k3s.cattle.io/s3-config-secret
      metadata: {name: "{{ snapshot.s3.config_secret }}", namespace: kube-system}
      data: "{{ wanted | from_json }}"
  block:
    - name: Read the S3 CA certificate
      slurp:
        src: "{{ snapshot.s3.endpoint_ca }}"
      register: ca_file
      when: (snapshot.s3.endpoint_ca | default('')) is match('/')
    - name: Apply the S3 Secret
      kube_object:
        path: "/api/v1/namespaces/kube-system/secrets/{{ snapshot.s3.config_secret | urlencode }}"
        state: present
        definition: "{{ secret }}"
      when: k3sup_api_servers | length > 0 or not ansible_check_mode
