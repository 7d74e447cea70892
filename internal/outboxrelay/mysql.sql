CREATE TABLE IF NOT EXISTS leasemq_outbox (
  id bigint NOT NULL AUTO_INCREMENT PRIMARY KEY,
  token char(36) NOT NULL DEFAULT (UUID()),
  topic varchar(127) /*!80017 COLLATE utf8mb4_0900_bin */ /*M! COLLATE utf8mb4_nopad_bin */ NOT NULL,
  message longtext NOT NULL,
  created_at datetime(6) NOT NULL DEFAULT (UTC_TIMESTAMP(6)),
  error varchar(255) NOT NULL DEFAULT '',
  INDEX leasemq_outbox_waiting (error, topic, id)
) ENGINE = InnoDB CHARACTER SET utf8mb4 COLLATE utf8mb4_bin;

CREATE TABLE IF NOT EXISTS leasemq_outbox_relay (
  id integer PRIMARY KEY,
  owner varchar(255) NOT NULL,
  expires_at datetime(6) NOT NULL
) ENGINE = InnoDB CHARACTER SET utf8mb4 COLLATE utf8mb4_bin;
