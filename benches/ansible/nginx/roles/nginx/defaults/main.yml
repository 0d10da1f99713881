nginx_owner: deploy
nginx_worker_connections: 1024
nginx_sites:
  - {name: shop, port: 8081}
  - {name: blog, port: 8082}
  - {name: wiki, port: 8083}
