# Monitors the cluster: prometheus --config.file prometheus.yml. Paths are relative to this file.
# shearpin machines never changes this file. It updates managers.json and agents.json, and in an upgrade an unedited alerts.yaml.

# The alert for a node that is down must fire before the node is failed over.
global: {scrape_interval: 10s, evaluation_interval: 10s}

rule_files: [alerts.yaml]

scrape_configs:
  - job_name: shearpin
    scheme: https
    tls_config: {ca_file: ca.pem}
    authorization: {credentials_file: read.token}
    file_sd_configs: [{files: [managers.json]}]
  - job_name: shearpin-agents
    scheme: https
    tls_config: {ca_file: ca.pem}
    authorization: {credentials_file: read.token}
    file_sd_configs: [{files: [agents.json]}]
