class CreateOrders < ActiveRecord::Migration[6.1]
  def change
    create_table(:orders, id: :string) { |t| t.string :status }
  end
end
